"""Other releases and builds of PyTorch than the one for the CPU that the tests usually have."""

from __future__ import annotations

import os
import shutil
import weakref
from importlib.metadata import version

import pytest
from builders.scenarios import star
from builders.script_records import SCRIPTS

import psgdsim
from psgdsim.errors import ScenarioError
from psgdsim.models.pytorch import devices

torch = pytest.importorskip("torch")

NAMES_NOTHING = """
import sys, torch
from torch.distributed.fsdp import fully_shard
torch.distributed.init_device_mesh(sys.argv[1], (1,))
net = fully_shard(torch.nn.Linear(8, 8).to(sys.argv[1]))
optimizer = torch.optim.SGD(net.parameters(), lr=0.1)
for _ in range(2):
    net(torch.ones(4, 8)).sum().backward()
    optimizer.step()
print("chosen:", net.weight.device, torch.backends.mps.is_available(), torch.distributed.get_backend_config())
"""

COUNTS = """
import torch, torch.distributed as dist
dist.init_process_group()
counts = torch.tensor([3, 5])
total, largest, swapped, part = counts.clone(), counts.clone(), counts * 0, torch.tensor([0])
dist.all_reduce(total)
dist.all_reduce(largest, dist.ReduceOp.MAX)
dist.all_to_all_single(swapped, counts)
names = [None, None] if dist.get_rank() == 0 else None
dist.scatter(part, names and list(counts.split(1)))
dist.gather_object("name", names)
print("got:", total.tolist(), largest.tolist(), swapped.tolist(), part.tolist(), names)
net = torch.nn.Linear(8, 8)
net(torch.ones(4, 8)).sum().backward()
torch.optim.SGD(net.parameters()).step()
"""


def output_of(code, folder, world_size, mode="sim", **script):
    (folder / "train.py").write_text(code, encoding="utf-8")
    scenario = {
        "name": "script",
        "world_size": world_size,
        "script": {"path": str(folder / "train.py"), **script},
        "topology": star("1 Gbit/s", "1 ms"),
        "compute": {"kind": "constant", "time": "10 ms"},
    }
    run = psgdsim.run(scenario, mode=mode, out=folder / "run", quiet=True)
    return (run.folder / "output" / "rank_0.txt").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    ("build", "mode", "device"), [("cuda", "sim", "cuda"), ("cuda", "real", "cpu"), ("mps", "sim", "mps")]
)
def test_a_script_that_names_no_back_end_gets_gloo(build, mode, device, tmp_path, monkeypatch):
    shutil.copy(SCRIPTS.parent / "harness" / "other_torch_build.py", tmp_path / "sitecustomize.py")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("OTHER_BUILD", build)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    assert f"chosen: {'cuda:0' if mode == 'sim' else 'cpu'} False cpu:gloo\n" in output_of(
        NAMES_NOTHING, tmp_path, 1, mode, args=[device]
    )


def test_a_release_that_is_too_old_is_named(tmp_path, monkeypatch):
    monkeypatch.setattr("importlib.metadata.version", lambda name: "2.5.1" if name == "torch" else version(name))
    with pytest.raises(ScenarioError, match=r"script: needs torch 2\.6 or later, not 2\.5\.1: .* install"):
        output_of("", tmp_path, 1)


def test_without_values_small_collectives_have_results(tmp_path):
    assert "got: [6, 10] [3, 5] [3, 5] [3] ['name', 'name']" in output_of(COUNTS, tmp_path, 2, values=False)


def test_a_dispatch_mode_outlives_its_place_on_pytorchs_stack():
    from psgdsim.scripts.watcher.modes import WatcherMode

    mode = WatcherMode()
    mode.install()
    mode.__exit__(None, None, None)
    reference = weakref.ref(mode)
    del mode
    assert isinstance(reference(), WatcherMode)


@pytest.mark.parametrize(("accelerator", "chosen"), [("mps", "cpu"), ("cuda", "cuda")])
def test_a_module_takes_any_accelerator_but_mps_unasked(accelerator, chosen, monkeypatch):
    monkeypatch.setattr(devices, "usable_accelerator", lambda: torch.device(accelerator))
    assert devices.choose_device(None, torch.nn.Linear(1, 1)).type == chosen
