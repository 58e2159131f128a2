"""Scripts for torchrun, executed by PyTorch, against torchrun itself and against what they print."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pytest
from builders.scenarios import star
from builders.script_records import SCRIPTS, printed
from builders.script_records import script_scenario as scenario
from harness.isolation import isolated

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.base.libraries import torch_versions
from psgdsim.scenario.yaml.writer import write
from psgdsim.scripts import record as records
from psgdsim.scripts.record import Call, flatten_entries

pytest.importorskip("torch")


def calls_of(run, step=-1):
    own = records.read(run.folder).ranks[0]
    return [entry for entry in flatten_entries(own.patterns[own.steps[step].pattern]) if isinstance(entry, Call)]


@pytest.mark.parametrize(
    ("kind", "ops"),
    [
        ("ddp", ["all_reduce"] * 4),
        ("power_sgd", ["all_reduce"] * 3),
        ("fsdp", ["all_gather"] * 8 + ["reduce_scatter"] * 4),
        ("tensor", ["all_reduce"] * 3),
        ("pipeline", ["recv"] * 4 + ["send"] * 4),
    ],
)
def test_the_weights_and_the_losses_are_those_of_torchrun(kind, ops, tmp_path):
    run = psgdsim.run(scenario("train.py", kind), out=tmp_path / "run", quiet=True)
    if kind == "pipeline" and torch_versions.is_before((2, 8)):
        pytest.skip("under torchrun, the pipelines of PyTorch before 2.8 hang with gloo")
    torchrun = [
        sys.executable,
        "-m",
        "torch.distributed.run",
        "--nproc-per-node=2",
        "--standalone",
        "--local-addr=127.0.0.1",
    ]
    command = isolated(*torchrun, "--redirects=1", f"--log-dir={tmp_path}", SCRIPTS / "train.py", kind)
    subprocess.run(command, env={**os.environ, "GLOO_SOCKET_IFNAME": "lo"}, check=True, timeout=120)
    for rank, file in enumerate(sorted(tmp_path.rglob("stdout.log"))):
        plain = file.read_text(encoding="utf-8")
        assert re.search(r"weights (\w+)", printed(run, rank))[1] == re.search(r"weights (\w+)", plain)[1]
    losses = [float(loss) for loss in re.findall(r"loss (\S+)", plain)]
    assert run.steps["loss"][run.steps["rank"] == rank].tolist() == pytest.approx(losses, rel=1e-6)
    assert (rank, len(losses), run.evals["test_accuracy"].tolist()) == (1, 6, pytest.approx([1 / 3, 2 / 3, 1]))
    assert sorted(call.op for call in calls_of(run)) == ops


def test_a_gan_for_gpus_runs_on_the_cpu_and_stops_at_its_target(tmp_path):
    target = {"metric": "score", "value": 3.5}
    run = psgdsim.run(scenario("on_gpus.py", target=target), out=tmp_path / "run", quiet=True)
    assert (run.summary["steps"], run.summary["ended_by"], run.summary["samples"]) == (3, "target", 3 * 8)
    text = printed(run, 0)
    assert "cleaned up" in text
    assert "Traceback" not in text + printed(run, 1)
    expected = [[*map(float, pair)] for pair in re.findall(r"losses (\S+) (\S+)", text)]
    assert 3 < len(expected) < 1000
    assert [*zip(run.steps["loss_1"][::2], run.steps["loss_2"][::2], strict=True)] == [*map(tuple, expected[:3])]
    assert [(call.nbytes, call.stream) for call in calls_of(run)] == [(68, 0), (68, 0), (576, 0), (4000, 1)]
    remarks = "\n".join(run.summary["remarks"])
    assert "torch.compile runs eagerly" in remarks
    assert "its own timers show this machine's time; the CPU computes" in " ".join(str(run).split())


@pytest.mark.parametrize(
    "way", ["in_place", "accumulated_in_numpy", "without_modules", "averaged_in_place", "averaged_and_replaced"]
)
def test_an_update_by_hand_belongs_to_its_step_and_neither_the_set_up_nor_the_final_test_does(way, tmp_path):
    topology = star("32 kbit/s", "0 s")
    given = scenario("by_hand.py", way, topology=topology, compute={"kind": "constant", "time": "1 s"})
    run = psgdsim.run(given, out=tmp_path / "run", quiet=True)
    assert [[call.nbytes for call in calls_of(run, step)] for step in range(4)] == [[4000]] * 4
    assert run.steps["time"][::2].tolist() == pytest.approx([2, 4, 6, 8], abs=0.3)  # the first allocates
    assert run.evals["step"].tolist() == run.evals["number"].tolist() == [1, 2, 3, 4]
    losses = np.array(re.findall(r"loss (\S+)", printed(run, 0)), float)
    assert run.steps["loss"][::2] == pytest.approx(losses.reshape(4, -1).sum(axis=1))
    if way != "without_modules":
        assert run.summary["samples"] == 4 * 2 * 8
        assert any(re.search(r"not counted, such as all_reduce at \S+:76", text) for text in run.summary["remarks"])


@pytest.mark.parametrize(("sent", "max_steps"), [("gradients", 2), ("weights", None)])
def test_a_server_and_its_worker_make_the_same_steps(sent, max_steps, tmp_path):
    topology = star("32 kbit/s", "0 s")
    compute = {"kind": "constant", "time": "1 s"}
    given = scenario("with_server.py", sent, topology=topology, compute=compute, max_steps=max_steps)
    run = psgdsim.run(given, out=tmp_path / "run", quiet=True)
    numbers = np.arange(1, 1 + (max_steps or 4))
    assert run.evals["step"].tolist() == run.evals["number"].tolist() == numbers.tolist()
    assert run.evals["time"] == pytest.approx(3 * numbers, rel=0.03)  # the server computes a little too
    assert run.summary["bytes"]["total"] == pytest.approx(8000 * len(numbers), rel=0.03)
    per_step = 1 + (sent == "weights")
    losses = np.array(re.findall(r"loss (\S+)", printed(run, 1))[: per_step * len(numbers)], float)
    assert run.evals["train_loss"] == pytest.approx(losses.reshape(-1, per_step).sum(axis=1))


def test_clients_with_unequal_data_download_train_and_upload_in_each_round(tmp_path):
    topology = star("1 MB/s", "0 s")
    given = scenario("federated.py", world_size=3, topology=topology, compute={"kind": "constant", "time": "1 s"})
    run = psgdsim.run(given, out=tmp_path / "run", quiet=True)
    assert (run.evals["step"].tolist(), run.evals["round"].tolist()) == ([4, 8, 12], [1, 2, 3])
    # The second client waits for two downloads, makes four steps and uploads; the first downloads are set-up.
    assert run.evals["time"].tolist() == pytest.approx([5, 12, 19], rel=0.02)
    assert run.summary["bytes"]["sent"] == pytest.approx([4e6, 3e6, 3e6], rel=1e-3)


def test_a_server_sends_the_same_without_values(tmp_path):
    given = scenario("with_server.py", "gradients", world_size=3, max_steps=2)
    run = psgdsim.run(given, overrides=["script.values=false"], out=tmp_path / "run", quiet=True)
    assert run.summary["bytes"]["sent"] == pytest.approx([16000, 8000, 8000], rel=0.03)


def test_each_rank_runs_one_of_the_processes_that_a_script_starts(tmp_path):
    run = psgdsim.run(scenario("by_processes.py", "spawn"), out=tmp_path / "run", quiet=True)
    assert (run.summary["steps"], [call.nbytes for call in calls_of(run)]) == (3, [64])
    for rank in range(2):
        assert re.findall(r"(?m)^(?:rank|codes) (.*)", printed(run, rank)) == [str(rank), "[3, 0, 0]"]
    assert set(re.findall(r"type (\S+)", printed(run, 0))) in ({"torch.float32"}, {"torch.bfloat16"})


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_a_process_that_becomes_a_rank_unforeseen_is_refused(method, tmp_path):
    with pytest.raises(ScenarioError, match=r"by_processes.py:\d+: a process that is started here calls init_process"):
        psgdsim.run(scenario("by_processes.py", method, "disguised"), out=tmp_path / "run", quiet=True)


TWICE = """
import sys, time, torch, torch.distributed as dist
with open(f"{sys.argv[2]}.txt", "w") as sys.stdout:
    for _ in range(2):
        time.sleep(0.5 * int(sys.argv[1]))  # rank 0 must not take the last group's address meanwhile
        dist.init_process_group("gloo", rank=int(sys.argv[1]), world_size=2)
        net = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 4))
        optimizer = torch.optim.SGD(net.parameters(), lr=0.1)
        for _ in range(3):
            net(torch.ones(5, 4)).sum().backward()
            optimizer.step()
        dist.destroy_process_group()
"""


def test_a_script_takes_its_rank_from_its_arguments_trains_twice_and_closes_its_output(tmp_path):
    (tmp_path / "twice.py").write_text(TWICE, encoding="utf-8")
    run = psgdsim.run(scenario(tmp_path / "twice.py", "${rank}", f"{tmp_path}/log${{rank}}"), out=tmp_path / "run")
    assert (run.summary["steps"], run.summary["samples"]) == (6, 60)
    assert sorted(file.name for file in tmp_path.glob("log*")) == ["log0.txt", "log1.txt"]
    with pytest.raises(ScenarioError, match=r"rank 1: \S+:6: expected rank=1, that of this process; got 0"):
        psgdsim.run(scenario(tmp_path / "twice.py", 0, tmp_path / "log"), out=tmp_path / "refused")


def test_real_mode_says_that_it_does_not_replace_a_gpu(tmp_path, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    run = psgdsim.run(scenario("on_gpus.py", world_size=1), mode="real", out=tmp_path / "run", quiet=True, check=False)
    assert "only a simulation computes on the CPU" in run.error.__notes__[-1]


@pytest.mark.parametrize("library", ["lightning", "lightning.fabric", "accelerate", "transformers"])
def test_a_library_trains_on_all_ranks(library, tmp_path, monkeypatch):
    pytest.importorskip(library)
    monkeypatch.chdir(SCRIPTS)
    script = {"module": "with_libraries", "args": [library]}
    run = psgdsim.run(scenario("", script=script), out=tmp_path / "run", quiet=True)
    assert (run.summary["steps"], run.summary["samples"]) == (3, 24)
    assert run.steps["loss"][-1] < run.steps["loss"][0]
    assert max(call.nbytes for call in calls_of(run) if call.op == "all_reduce") == 4 * 900


def test_a_sweep_over_networks_executes_the_script_once_and_max_steps_ends_it(tmp_path):
    axes = {"topology.bandwidth": ["1 Mbit/s", "2 Mbit/s", "4 Mbit/s"]}
    given = scenario("train.py", "local", max_steps=3, compute={"kind": "constant", "time": "0 s"})
    runs = psgdsim.sweep(given | {"topology": given["topology"] | {"latency": "0 s"}}, axes, out=tmp_path).runs
    [executed] = [run for run in runs if (run.folder / "output").exists()]
    assert "step 4" not in printed(executed, 0)
    assert [run.summary["time_s"] for run in runs] == pytest.approx([0.54, 0.27, 0.135], rel=0.01)
    assert {(run.summary["ended_by"], run.summary["final"]["train_loss"]) for run in runs} == {
        ("max_steps", executed.summary["final"]["train_loss"])
    }


def processes_of(folder):
    texts = [file.read_text(encoding="utf-8") for file in folder.glob("output/*.txt")]
    return [pid for text in texts for pair in re.findall(r"processes (\d+) (\d+)", text) for pid in pair]


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


def wait_until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def assert_all_gone(folder):
    assert len(processes_of(folder)) == 4
    wait_until(lambda: not any(map(is_running, processes_of(folder))))


@pytest.mark.parametrize(
    ("trouble", "message"),
    [
        ("error", r'(?s)^rank 1: script \S+: IndexError: pop from empty list\nTraceback.*troubles.py", line 26'),
        ("crash", r"^rank 1: script \S+: its process was killed by SIGABRT"),
        ("any source", r"^script: rank 1: \S*troubles.py:18: recv from any rank \(without src\) cannot be timed"),
        ("polling", r"^script: rank 1: \S*troubles.py:19: polling with is_completed\(\) cannot be timed"),
    ],
)
def test_trouble_on_one_rank_is_named_keeps_the_steps_and_leaves_no_process(trouble, message, tmp_path):
    run = psgdsim.run(scenario("troubles.py", trouble), out=tmp_path / "run", quiet=True, check=False)
    assert re.search(message, str(run.error))
    assert "psgdsim/scripts/watcher" not in str(run.error)
    assert (run.summary["status"], run.steps["loss"].tolist()[:4]) == ("failed", [4.0] * 4)
    assert_all_gone(run.folder)


@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGKILL], ids=["Ctrl-C", "kill -9"])
def test_no_process_outlives_the_command(signum, tmp_path, bin_folder, capfd):
    file, folder = tmp_path / "hang.yaml", tmp_path / "run"
    file.write_text(write(scenario("troubles.py", "hang")), encoding="utf-8")
    command = [sys.executable, "-m", "psgdsim"]
    subprocess.run([bin_folder / "psgdsim", "check", file], check=True)
    assert not folder.exists()
    with subprocess.Popen([*command, "run", file, "--out", folder]) as process:
        try:
            output = folder / "output" / "rank_1.txt"
            wait_until(lambda: output.exists() and "hanging" in output.read_text(encoding="utf-8"))
            time.sleep(1)  # for rank 0 to reach its next call
        finally:
            process.send_signal(signum)
    text = "".join(capfd.readouterr())
    assert bool(re.search(r"rank 0 is in all_reduce at \S+:24; no other rank", text)) == (signum == signal.SIGINT)
    assert "waited most" not in text
    assert_all_gone(folder)
    assert psgdsim.load_run(folder).summary["status"] == ("stopped" if signum == signal.SIGINT else "killed")


@pytest.mark.parametrize(
    ("kind", "strategy", "tolerance"),
    [("ddp", {"bucket_size": "64 MiB"}, 0.02), ("fsdp", {"shard": {"stage": 3}}, 0.05)],
    ids=["ddp", "fsdp"],
)
def test_a_step_takes_the_time_and_the_bytes_of_the_built_in_strategy(kind, strategy, tolerance, tmp_path):
    """The first two steps are left out: DDP finds its buckets in them."""
    args = f"{kind} --width 4096 --layers 16 --rows 65536 --bucket-mb 64"
    script = {"path": str(SCRIPTS / "train.py"), "args": args, "values": False}
    built_in = {
        "model": {"kind": "sized", "parameters": 16 * 4096 * 4097, "layers": 16},
        "data": {"kind": "none"},
        "optimizer": {"kind": "sgd", "learning_rate": 1.0},
        "strategy": {"kind": "all_reduce", **strategy},
    }
    common = {"name": kind, "world_size": 8, "batch_size": 1, "max_steps": 4}
    if kind == "ddp":  # the script would have NCCL's TCP, and a strategy without shards psgdsim's
        common["network"] = {"tcp": "warm"}
    for i, (bandwidth, latency) in enumerate([("100 Gbit/s", "5 us"), ("20 Gbit/s", "100 us"), ("5 Gbit/s", "5 ms")]):
        topology = star(bandwidth, latency)
        given = common | {"topology": topology, "compute": {"kind": "constant", "time": "1 s"}}
        got = psgdsim.run(given | {"script": script}, out=tmp_path / f"script{i}", quiet=True)
        expected = psgdsim.run(given | built_in, out=tmp_path / f"built_in{i}", quiet=True)
        steps = [run.steps["time"][-1] - run.steps["time"][15] for run in (got, expected)]
        assert steps[0] == pytest.approx(steps[1], rel=tolerance)
        assert got.summary["bytes"]["total"] == pytest.approx(expected.summary["bytes"]["total"], rel=1e-4)
        script = {"record": str(got.folder)}


def test_a_real_run_has_measured_times_and_can_be_timed_on_another_network(tmp_path):
    given = scenario("train.py", "fp16", "--steps", 30)
    real = psgdsim.run(given, mode="real", out=tmp_path / "real", quiet=True)
    script = {"record": str(real.folder), "backend": "gloo"}
    again = psgdsim.run(given | {"script": script}, out=tmp_path / "again", quiet=True)
    assert list(real.steps) == list(again.steps)
    for name in ("loss", "bytes", "samples"):
        assert real.steps[name].tolist() == again.steps[name].tolist()
    measured = [step.time for step in records.read(real.folder).ranks[0].steps]
    assert real.steps["time"][::2].tolist() == measured
    assert sum(real.summary["seconds"].values()) == pytest.approx(real.steps["time"][-2:].mean())
    assert [call.nbytes for call in calls_of(real)] == [2 * 64 * 65] * 4
    assert "loss.backward()" in [wait.text for wait in real.explain().waits]
