"""PyTorch modules and data sets as `model=` and `data=`, `RunResult.module`, and factories that draw at random."""

from __future__ import annotations

import subprocess
import sys

import pytest
from safetensors.numpy import load_file

import psgdsim
from psgdsim import data, models
from psgdsim.errors import ScenarioError

PLUGIN = """
import functools, random
from psgdsim.data import from_torch, register_dataset

@functools.cache
def split():
    shift = random.random()
    import numpy, torch

    inputs = torch.randn(80, 4) + shift + random.random() + numpy.random.rand()
    whole = torch.utils.data.TensorDataset(inputs, (inputs[:, 0] > 1.5).long())
    return torch.utils.data.random_split(whole, [60, 20])

register_dataset("split_inside")(lambda: from_torch(*split()))
"""

SCRIPT = """
import torch, psgdsim

class Net(torch.nn.Sequential):
    def __init__(self):
        super().__init__(torch.nn.Linear(4, 2))

torch.manual_seed(0)
inputs = torch.randn(80, 4)
parts = torch.utils.data.random_split(torch.utils.data.TensorDataset(inputs, (inputs[:, 0] > 0).long()), [60, 20])
model, data = psgdsim.models.from_torch(lambda: Net()), psgdsim.data.from_torch(*parts)

if __name__ == "__main__":
    runs = [psgdsim.run({scenario}, model=model, data=data, mode=mode) for mode in ("sim", "real")]
    first, second = runs[0].module(), psgdsim.load_run(runs[1].folder).module()
    print(type(second) is Net, torch.equal(first[0].weight, second[0].weight))
"""


@pytest.fixture(scope="module")
def torch():
    return pytest.importorskip("torch")


@pytest.fixture
def bare(tiny, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return {key: value for key, value in tiny.items() if key not in ("model", "data")} | {"world_size": 2}


@pytest.fixture
def parts(torch):
    """A split that no seed determines."""
    inputs = torch.randn(80, 4, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.random_split(torch.utils.data.TensorDataset(inputs, (inputs[:, 0] > 0).long()), [60, 20])


def model_of(torch, width, state="auto"):
    def make():
        nn = torch.nn
        frozen = nn.Linear(4, width).requires_grad_(requires_grad=False)
        return nn.Sequential(frozen, nn.BatchNorm1d(width, momentum=0.5), nn.Dropout(0.5), nn.Linear(width, 2))

    return models.from_torch(make, state=state)


def loss_of(torch, net, samples):
    inputs, targets = next(iter(torch.utils.data.DataLoader(samples, len(samples))))
    return torch.nn.functional.cross_entropy(net(inputs), targets).item()


@pytest.mark.parametrize("state", ["recomputed", "shared"])
def test_each_result_gives_the_module_that_it_has_evaluated(torch, bare, parts, state):
    bare["strategy"] = {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 2}
    runs = [psgdsim.run(bare, model=model_of(torch, width, state), data=data.from_torch(*parts)) for width in (3, 5)]
    for run in runs:
        assert loss_of(torch, run.module(), parts[1]) == pytest.approx(run.summary["final"]["test_loss"], abs=1e-6)


def test_a_module_is_the_callers_own_and_equals_the_saved_one(torch, bare, parts):
    objects = {"model": model_of(torch, 3), "data": data.from_torch(*parts)}
    [run] = psgdsim.sweep(bare, **objects).runs
    for tensor in run.module().state_dict().values():
        tensor.zero_()
    psgdsim.save_model(run.folder, "net.safetensors", **objects)
    saved = {name: array.tolist() for name, array in load_file("net.safetensors").items()}
    for net in (run.module(), psgdsim.load_run(run.folder).module(**objects)):
        assert {name: tensor.tolist() for name, tensor in net.state_dict().items()} == saved
    with pytest.raises(ScenarioError, match=r"pass model=\.\.\., data=\.\.\. again"):
        psgdsim.load_run(run.folder).module()


def test_a_resumed_run_and_one_of_a_registered_model_give_their_modules(torch, bare, parts, caplog):
    psgdsim.register_model("for_its_module")(lambda: model_of(torch, 3))
    bare |= {"model": {"kind": "for_its_module"}, "checkpoint": {"every": "2 steps"}}
    samples = data.from_torch(*parts)
    folder = psgdsim.run(bare, data=samples).folder
    run = psgdsim.resume(folder, data=samples, overrides="max_steps=6")
    assert loss_of(torch, run.module(), parts[1]) == pytest.approx(run.summary["final"]["test_loss"], abs=1e-6)
    assert "has changed" not in (folder / "log.txt").read_text() + caplog.text  # using an object does not change it


def test_raw_objects_of_pytorch_get_the_call_that_wraps_them(torch, bare, parts):
    for arguments, call in [
        ({"model": torch.nn.Linear(4, 2)}, "model=psgdsim.models.from_torch(lambda: Linear(...))"),
        ({"model": torch.nn.Linear}, "got the class Linear; for a PyTorch module, pass model=psgdsim.models.from_"),
        ({"data": parts[0]}, "data=psgdsim.data.from_torch(train, test)"),
        ({"data": torch.utils.data.DataLoader(parts[0])}, "data=psgdsim.data.from_torch(loader.dataset, test)"),
    ]:
        with pytest.raises(ScenarioError) as caught:
            psgdsim.run(bare, **arguments)
        assert call in str(caught.value)


@pytest.mark.real
@pytest.mark.usefixtures("torch")
def test_a_factory_that_imports_pytorch_itself_draws_the_same_in_every_process(bare, tmp_path, monkeypatch):
    (tmp_path / "splitting_plugin.py").write_text(PLUGIN)
    monkeypatch.syspath_prepend(tmp_path)
    bare |= {"plugins": ["splitting_plugin"], "execution": "exact"}
    bare |= {"model": {"kind": "softmax_regression"}, "data": {"kind": "split_inside"}}
    simulated, real = (psgdsim.run(bare, mode=mode).summary for mode in ("sim", "real"))
    assert simulated["params_sha256"] == real["params_sha256"]


@pytest.mark.real
@pytest.mark.usefixtures("torch")
def test_a_script_trains_its_own_class_in_real_mode(bare, tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT.format(scenario=bare | {"execution": "exact"}))
    done = subprocess.run([sys.executable, "train.py"], capture_output=True, text=True, check=False)
    assert (done.stdout, done.returncode) == ("True True\n", 0), done.stderr
