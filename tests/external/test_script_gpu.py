"""Scripts that see the scenario's GPU, against one plain process on the CPU and against arithmetic."""

from __future__ import annotations

import importlib.util
import json
import runpy

import pytest
from builders.script_records import SCRIPTS, printed, script_scenario

import psgdsim
from psgdsim.errors import ScenarioError
from psgdsim.scripts import record as records
from psgdsim.scripts.record import Compute, entries_of_type

pytest.importorskip("torch")

MODEL_NBYTES = 4 * 4 * 512 * 513
ON_HOST = {"host", "host result", "host copy", "back", "from numpy", "loaded", "batch"}


def run(folder, *args, overrides=(), **settings):
    return psgdsim.run(script_scenario(*args, **settings), overrides=overrides, out=folder / "run", quiet=True)


def test_a_script_sees_the_gpu_and_where_its_tensors_are(tmp_path):
    result = run(tmp_path, "sees_gpu.py", compute={"kind": "flops", "device": "h100"})
    facts = json.loads(printed(result, 1).splitlines()[-1])
    assert facts["devices"] == {name: "cpu" if name in ON_HOST else "cuda:1" for name in facts["devices"]}
    assert (facts["gpu"], facts["backend"], facts["count"]) == (["NVIDIA H100 80GB HBM3", [9, 0], 80], "nccl", 3)
    assert facts["types"] == ["torch.bfloat16", "torch.float32"]


@pytest.mark.parametrize("setting", ["script.device=cpu", "script.backend=gloo"])
def test_a_script_sees_the_cpu_on_request_and_where_gloo_is_timed(setting, tmp_path):
    result = run(tmp_path, "sees_gpu.py", overrides=[setting], world_size=1)
    facts = json.loads(printed(result, 0).splitlines()[-1])
    assert (set(facts["devices"].values()), facts["gpu"], facts["backend"]) == ({"cpu"}, False, "gloo")


def test_a_script_that_sees_the_cpu_is_told_of_a_gpu_if_it_fails_without_one(tmp_path):
    summary = run(tmp_path, "on_gpus.py", overrides=["script.device=cpu"], max_steps=2).summary
    assert summary["steps"] == 2
    assert any("computes on the CPU over gloo" in text for text in summary["remarks"])


# The bytes are those that one of two ranks sends in a step, in models: half a model for each gather or reduce-scatter.
@pytest.mark.parametrize(
    ("way", "library", "seen", "models"),
    [
        ("sync_batch_norm", "torch", "DDP, SyncBatchNorm, float32, ", 1),
        ("fsdp1", "torch", "FSDP, float32, 8 all-gathers and 4 reduce-scatters per step", 1.5),
        ("offloading", "torch", "FSDP, float32, 8 all-gathers and 4 reduce-scatters per step", 1.5),
        ("fabric", "lightning", "FSDP, float32, 8 all-gathers and 4 reduce-scatters per step", 1.5),
        ("trainer", "transformers", "FSDP, float32, ", 1.5),
        ("zero 0 fp16", "deepspeed", "ZeRO-0, float16, ", 0.5),
        ("zero 1", "deepspeed", "ZeRO-1, float32, ", 1.5),
        ("zero 2 fp16", "deepspeed", "ZeRO-2, float16, ", 0.75),
        ("zero 2 offload", "deepspeed", "ZeRO-2, float32, ", 1.5),
        ("zero 3", "deepspeed", "ZeRO-3, float32, ", None),
    ],
)
def test_a_library_for_gpus_has_the_losses_of_one_process_and_its_own_bytes(way, library, seen, models, tmp_path):
    if not importlib.util.find_spec(library):
        pytest.skip(f"needs {library}")
    result = run(tmp_path, "sharded_on_gpus.py", *way.split())
    expected = runpy.run_path(str(SCRIPTS / "sharded_on_gpus.py"))["plain"](has_norm=way == "sync_batch_norm")
    losses = result.steps["loss"].reshape(-1, 2).mean(axis=1)
    tolerance = {"zero 0 fp16": 1e-2, "zero 2 fp16": 3e-3}.get(way, 1e-5)  # stage 0 spends a step of Adam on its set-up
    assert losses.tolist() == pytest.approx(expected, rel=tolerance)
    assert (result.summary["samples"], result.summary["script"]["seen"][: len(seen)]) == (24, seen)
    assert "script-mistake" not in str(result.summary)
    if models is not None:
        assert result.summary["bytes"]["sent"][0] == pytest.approx(3 * models * MODEL_NBYTES, rel=0.02)


def test_attention_and_the_loss_on_dtensors_are_those_of_whole_tensors(tmp_path):
    result = run(tmp_path, "dtensors_on_gpus.py", tmp_path / "checkpoint")
    assert "equal" in printed(result, 1)
    assert any("was not checked for hangs" in text for text in result.summary["remarks"])


@pytest.mark.parametrize("values", [True, False])
def test_rare_calls_behave_as_on_a_gpu(values, tmp_path):
    result = run(tmp_path, "rare_calls.py", str(tmp_path), str(values), values=values)
    assert (printed(result, 1).split()[-1], result.summary["steps"]) == ("done", 3)
    assert (tmp_path / "1.safetensors").exists() == values


LIBRARIES_WITHOUT_A_GPU = """
import lightning, torch, transformers

fabric = lightning.Fabric(accelerator="gpu", devices=[0])
arguments = transformers.TrainingArguments(fp16=True, report_to=[])
assert (fabric.device.type, arguments.use_cpu, arguments.bf16) == ("cpu", True, True)
net = torch.nn.Linear(2, 1).cuda()
with torch.autocast("cuda", torch.bfloat16):
    net(torch.ones(1, 2)).sum().backward()
torch.optim.SGD(net.parameters(), 0.1).step()
"""


def test_libraries_that_ask_for_a_gpu_get_the_cpu_if_the_script_sees_that(tmp_path):
    if not all(map(importlib.util.find_spec, ("lightning", "transformers"))):
        pytest.skip("needs lightning")
    (tmp_path / "asks.py").write_text(LIBRARIES_WITHOUT_A_GPU, encoding="utf-8")
    assert run(tmp_path, tmp_path / "asks.py", overrides=["script.device=cpu"], world_size=1).summary["steps"] == 1


@pytest.mark.parametrize(
    ("call", "refusal"),
    [
        ("dist.scatter_object_list([None], [1])", "scatter_object_list does not work without values"),
        ("dist.rpc.init_rpc('worker')", r"RPC \(init_rpc\)"),
        ("from triton.runtime import jit; jit.JITFunction().run()", "the Triton kernel print needs a GPU"),
    ],
)
def test_a_call_that_cannot_be_timed_is_refused_with_its_line(call, refusal, tmp_path):
    (runtime := tmp_path / "triton" / "runtime").mkdir(parents=True)
    (runtime.parent / "__init__.py").touch()
    (runtime / "jit.py").write_text("class JITFunction:\n    fn = print\n    def run(self): pass", encoding="utf-8")
    start = "import torch.distributed as dist\ndist.init_process_group('gloo')\n"
    (tmp_path / "calls.py").write_text(f"{start}{call}\n", encoding="utf-8")
    with pytest.raises(ScenarioError, match=f"calls.py:3: .*{refusal}"):
        run(tmp_path, tmp_path / "calls.py", values=False, world_size=1)


def test_offloaded_tensors_leave_the_device_and_their_copies_take_time(tmp_path):
    result = run(tmp_path, "sharded_on_gpus.py", "offloading", values=False, world_size=2)
    script, shard = result.summary["script"], MODEL_NBYTES / 2
    assert script["host_peak_nbytes"] >= 4 * shard  # parameters, gradients and two moments
    assert script["peak_nbytes"] < 4 * MODEL_NBYTES / 4 + 2 * shard
    computes = entries_of_type(records.read(result.folder).ranks[0].usual_pattern, Compute)
    copied = sum(compute.host.copied_nbytes + compute.host.overlapped_nbytes for compute in computes)
    assert copied == 3 * shard  # for the forward pass, for the backward pass, and the gradients back


@pytest.mark.parametrize(
    ("use", "name"),
    [
        ("rows.split([2 * n for n in counts.tolist()])", "split"),
        ("torch.empty(sum(counts.tolist()), 8)", "empty"),
        ("size = int(counts[0])\nrows[:size]", "a slice"),
    ],
)
def test_a_made_up_value_that_decides_a_shape_is_refused(use, name, tmp_path):
    start = "import torch\nrows = torch.ones(4, 8, requires_grad=True)\ncounts = rows.argmax(1)\n"
    harmless = "n = int(counts[1]); print(torch.ones(1) * n, rows[counts[0].item()])"
    (tmp_path / "experts.py").write_text(f"{start}{harmless}\n{use}\n", encoding="utf-8")
    with pytest.raises(ScenarioError, match=rf"experts.py:\d: a size in {name} depends on .* from \S*experts.py:5"):
        run(tmp_path, tmp_path / "experts.py", values=False, world_size=1)


def test_a_slow_loader_counts_unless_a_time_is_stated(tmp_path):
    result = run(tmp_path, "slow_loader.py", tmp_path / "model.pt", world_size=1, compute={"kind": "measured"})
    assert result.summary["samples"] == 24
    assert result.summary["time_s"] > 5 * 0.2
    text = str(result.explain())
    assert "data loader" in text
    assert "num_workers" in text
    assert any("slow_loader.py:31 saves 4.00 MB per rank, which takes no" in line for line in result.summary["remarks"])
    scenario = script_scenario("", world_size=1, script={"record": str(result.folder)})
    on_gpu = psgdsim.run(scenario | {"compute": "a100"}, out=tmp_path / "on_gpu", quiet=True).summary
    assert on_gpu["time_s"] > 5 * 0.2
    assert "loader" in on_gpu["assumed"]
    stated = psgdsim.run(scenario | {"compute": {"kind": "constant", "time": "1 ms"}}, out=tmp_path / "1", quiet=True)
    assert stated.summary["time_s"] < 0.1
    assert any("the loader at" in line and "slow_loader.py:28" in line for line in stated.summary["remarks"])


HIDDEN_LOADER = """
import time
import torch

class Slow(torch.utils.data.Dataset):
    def __len__(self):
        return 12

    def __getitem__(self, index):
        time.sleep(0.05)
        return torch.ones(4)

layer = torch.nn.Linear(4, 4).cuda()
optimizer = torch.optim.SGD(layer.parameters(), lr=0.1)
for batch in torch.utils.data.DataLoader(Slow(), num_workers=2):
    layer(batch.cuda()).sum().backward()
    time.sleep(0.1)  # as a CPU that computes for longer than the loader needs
    optimizer.step()
"""


def test_a_loader_that_keeps_up_with_the_cpu_binds_a_gpu_at_its_time_per_worker(tmp_path):
    (tmp_path / "hidden.py").write_text(HIDDEN_LOADER, encoding="utf-8")
    result = run(tmp_path, tmp_path / "hidden.py", world_size=1, compute="a100")
    ends = result.steps["time"]
    assert 0.9 * 0.05 / 2 < (ends[-1] - ends[3]) / 8 < 0.05


def test_an_optimizer_that_is_called_for_each_group_makes_one_step(tmp_path):
    (tmp_path / "groups.py").write_text(BY_GROUPS, encoding="utf-8")
    summary = run(tmp_path, tmp_path / "groups.py", world_size=1).summary
    assert (summary["steps"], summary["samples"]) == (4, 64)


BY_GROUPS = """
import torch
layer = torch.nn.Linear(8, 8)
optimizer = torch.optim.AdamW([{"params": [layer.weight]}, {"params": [layer.bias]}])
groups = optimizer.param_groups
for step in range(4):
    layer(torch.ones(16, 8)).sum().backward()
    for group in groups:
        optimizer.param_groups = [group]
        optimizer.step()
"""
