"""A PyTorch model in a process that only checks it, and beside a jax on another device."""

from __future__ import annotations

import json
import re
from types import SimpleNamespace

import jax
import numpy as np
import pytest
from typer.testing import CliRunner

import psgdsim
from psgdsim import data, models, scenario
from psgdsim.base.output.log import messages_to
from psgdsim.base.xla import plugins
from psgdsim.cli.app import app
from psgdsim.errors import ScenarioError
from psgdsim.models.host import HostExecutor
from psgdsim.models.pytorch import bridge, building, devices
from psgdsim.real.launchers import devices as launchers
from psgdsim.runs.execute import prepare
from psgdsim.runs.folder import RunStart
from psgdsim.runs.gpu_processes import enable_gpu_processes
from psgdsim.scenario.reading.objects import SourceWithObjects, wrap_objects

torch = pytest.importorskip("torch")
nn = torch.nn

SAMPLES = torch.utils.data.TensorDataset(torch.arange(240.0).reshape(60, 4).sin(), torch.arange(60) % 2)
CHECKED = "this process only checks the model, on the CPU"

PLUGIN = """
import os

import torch

import psgdsim
from psgdsim.models.pytorch import devices

on_cuda = psgdsim.models.from_torch(lambda: torch.nn.Linear(20, 10), device="cuda")
anywhere = psgdsim.models.from_torch(lambda: torch.nn.Linear(20, 10))
if "PSGDSIM_RANK" in os.environ:
    devices.device_name = lambda _: "cuda (stand-in)"
"""


def make():
    return nn.Sequential(nn.Linear(4, 8), nn.BatchNorm1d(8), nn.Dropout(0.3), nn.Linear(8, 2))


def entropy(net, batch):
    return nn.functional.cross_entropy(net(batch[0]), batch[1])


@pytest.fixture
def prepared(tiny, monkeypatch):
    """Return a function that builds the model of a run as its first process does."""
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)

    def build(model, mode="real"):
        resolved = scenario.read(SourceWithObjects(tiny, wrap_objects(model, data.from_torch(SAMPLES))))
        with prepare(resolved, mode, RunStart("")) as run:
            return run.experiment.task.model

    return build


@pytest.fixture
def file_of(tiny, tmp_path, monkeypatch):
    """Return a function that writes a scenario with a model of `PLUGIN`."""
    monkeypatch.chdir(tmp_path)
    name = f"plugin_{tmp_path.name}"
    (tmp_path / f"{name}.py").write_text(PLUGIN)

    def write(model):
        changes = {"plugins": [name], "model": {"kind": f"{name}.{model}"}, "world_size": 2}
        (tmp_path / "s.yaml").write_text(json.dumps(tiny | changes | {"data": {"kind": "synthetic_classification"}}))
        return "s.yaml"

    return write


# --- a process that only checks the model -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("device", "line"),
    [
        ("cuda:1", f"is to compute on cuda:1; {CHECKED}"),
        (1, f"is to compute on 1; {CHECKED}"),
        ("cpu", "computes on cpu"),
        (None, "computes on the best device that a rank has"),
    ],
)
def test_a_coordinator_never_asks_for_an_accelerator(prepared, monkeypatch, device, line):
    monkeypatch.setattr(torch.accelerator, "is_available", lambda: pytest.fail("it has asked"))
    model = prepared(models.from_torch(make, device=device))
    assert model.host.device == "cpu"
    assert f"model: PyTorch {line}" in model.lines()


def test_the_process_of_a_coordinator_gets_its_devices_back(prepared):
    model = models.from_torch(make, device="cuda:99")
    prepared(model)
    with pytest.raises(ScenarioError, match="PyTorch cannot use 'cuda:99'"):
        prepared(model, "sim")


def test_a_coordinator_refuses_a_device_that_no_machine_has(prepared):
    with pytest.raises(ScenarioError, match=r"device: expected one of PyTorch, .*; got 'gpu'"):
        prepared(models.from_torch(make, device="gpu"))


@pytest.mark.parametrize("move", [nn.Module.cuda, lambda net: net.to("cuda:99"), lambda net: net.to(device=99)])
def test_the_users_own_moves_stay_on_the_cpu(prepared, move):
    def loss(net, batch):
        weights = torch.ones(2, device="cuda")
        return nn.functional.cross_entropy(net(batch[0].cuda()), batch[1].to(torch.device("cuda")), weights)

    facts = prepared(models.from_torch(lambda: move(nn.Linear(4, 2)), loss=loss)).setup.prepared
    assert facts.num_trained == 10
    assert facts.work()["weight"] > 0


def test_a_coordinator_shares_the_parameters_with_the_module(prepared):
    net = make()
    start = prepared(models.from_torch(lambda: net, device="cuda")).init(None, (4,), 2)
    assert np.shares_memory(start["0.weight"], net[0].weight.detach().numpy())


def needing_a_gpu():
    if devices.is_only_checking():
        raise RuntimeError("Triton needs a GPU")
    return make()


def test_a_model_that_fails_on_the_cpu_takes_the_accelerator(prepared, monkeypatch):
    monkeypatch.setattr(torch.accelerator, "is_available", lambda: True)
    monkeypatch.setattr(torch.accelerator, "current_accelerator", lambda: torch.device("cpu"))
    [warning] = prepared(models.from_torch(needing_a_gpu)).setup.warnings
    assert re.match(r"this process holds it on an accelerator .* fails on the CPU: RuntimeError: Triton needs", warning)


def test_without_an_accelerator_such_a_model_is_refused(prepared, monkeypatch):
    monkeypatch.setattr(torch.accelerator, "is_available", lambda: False)
    with pytest.raises(ScenarioError, match=r"Triton needs a GPU.*; this process checks the model on the CPU"):
        prepared(models.from_torch(needing_a_gpu))


def test_check_needs_no_gpu(file_of):
    result = CliRunner().invoke(app, ["check", file_of("on_cuda")])
    assert result.exit_code == 0
    assert f"model: PyTorch is to compute on cuda; {CHECKED}" in result.stderr


# --- jax and PyTorch on different devices -------------------------------------------------------------------------


def test_a_simulation_warns_if_only_pytorch_has_the_gpu(tiny, tmp_path, monkeypatch):
    def warnings(name, **options):
        model = models.from_torch(make, **options)
        given = tiny | {"strategy": {"kind": "local_sgd", "period": 2}}
        said = []
        psgdsim.run(given, model=model, data=data.from_torch(SAMPLES), out=tmp_path / name, announce=said.append)
        return [line for line in said if "both ways" in line]

    assert warnings("cpu") == []
    monkeypatch.setattr(devices, "device_name", lambda _: "cuda (stand-in)")
    [line] = warnings("split")
    assert line.startswith("model: PyTorch computes on cuda (stand-in), but jax on the CPU, so the optimizer runs")
    assert line.endswith(launchers.advice_for_jax())
    assert warnings("own", optimizer=lambda net, rate: torch.optim.SGD(net.parameters(), rate)) == []


def test_several_processes_for_gpus_need_jax_on_the_cpu(prepared, monkeypatch):
    monkeypatch.setattr(devices, "device_name", lambda _: "cuda (stand-in)")
    model = prepared(models.from_torch(make), "sim")
    monkeypatch.setattr(plugins, "default_platform", lambda: "gpu")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0,1")
    monkeypatch.setenv("PSGDSIM_TORCH_PROCESSES", "2")
    said = []
    with messages_to(said.append):
        enable_gpu_processes(SimpleNamespace(task=SimpleNamespace(model=model)))
    assert said == ["model: PSGDSIM_TORCH_PROCESSES works only with JAX_PLATFORMS=cpu; one GPU computes"]


@pytest.mark.real
def test_a_real_rank_warns_if_only_pytorch_has_the_gpu(file_of):
    said = []
    run = psgdsim.run(file_of("anywhere"), mode="real", out="run", announce=said.append)
    assert run.summary["devices"] == ["cuda (stand-in)"] * 2
    assert sum("PyTorch computes on cuda (stand-in), but jax on the CPU" in line for line in said) == 1


@pytest.mark.parametrize(
    "changes",
    [
        {"execution": "exact"},
        {"execution": "batched"},
        {"strategy": {"kind": "local_sgd", "period": 2}},
    ],
    ids=["exact", "batched", "local steps"],
)
def test_a_pytorch_on_the_cpu_works_beside_a_jax_on_a_gpu(tiny, tmp_path, monkeypatch, changes):
    said = []

    def run(name):
        given = {"model": models.from_torch(make), "data": data.from_torch(SAMPLES)}
        return psgdsim.run(tiny | changes, **given, out=tmp_path / name, announce=said.append)

    monkeypatch.setattr(building, "_reads_samples", lambda *_: False)  # so that gradients pass through jax, too
    expected = run("cpu")
    monkeypatch.setattr(plugins, "default_platform", lambda: "gpu")
    monkeypatch.setattr(bridge, "_call_in_place", lambda *_: pytest.fail("PyTorch cannot read a GPU's buffers"))
    found = run("gpu")
    np.testing.assert_equal(found.params, expected.params)
    assert found.summary["final"] == expected.summary["final"]
    assert sum(line.startswith("model: PyTorch computes on the CPU, but jax on a GPU") for line in said) == 1


def test_copies_keep_the_axes_of_ranks():
    def compute(*calls):
        for call in calls:
            call.outputs[".outputs"][...] = call.inputs["w"] * call.inputs[".seed"]

    def call(w, seed):
        shapes = {".outputs": bridge.abstract_array((2,))}
        return bridge._call_with_copies(HostExecutor(compute), "loss", shapes, {"w": w, ".seed": seed})[".outputs"]

    of_ranks = jax.vmap(jax.vmap(call, (None, 0)), (0, None))
    found = of_ranks(np.float32([[1, 2], [3, 4]]), np.int32([1, 10, 100]))
    assert found.tolist() == [[[1, 2], [10, 20], [100, 200]], [[3, 4], [30, 40], [300, 400]]]


@pytest.mark.parametrize(("device", "platform"), [("cuda", "gpu"), ("cuda", "cpu"), ("cpu", "gpu")])
def test_only_on_one_gpu_do_gradients_avoid_the_plain_calls(monkeypatch, device, platform):
    monkeypatch.setattr(plugins, "default_platform", lambda: platform)
    is_shared = building._shares_gpu_with_jax(SimpleNamespace(device=torch.device(device)))
    assert is_shared == ((device, platform) == ("cuda", "gpu"))
