"""`weights` in the files that `torch.save` writes."""

from __future__ import annotations

import argparse
import warnings
from pathlib import Path

import numpy as np
import pytest

from psgdsim.errors import ScenarioError
from psgdsim.models import weights
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build

torch = pytest.importorskip("torch")

NET = torch.nn.Sequential(torch.nn.Linear(3, 2), torch.nn.BatchNorm1d(2))
OWN = NET.state_dict()
SHAPES = {name: tuple(each.shape) for name, each in OWN.items()}


def loaded(file, saved=None, **options):
    if saved is not None:
        torch.save(saved, file, **options)
    return weights.load(str(file), SHAPES, ())


def assert_own(arrays, dtype=torch.float32):
    assert arrays.keys() == OWN.keys()
    for name, array in arrays.items():
        np.testing.assert_array_equal(array.astype("f"), OWN[name].to(dtype).float())


@pytest.mark.parametrize("name", ["w.pt", "w.PTH", "pytorch_model.bin", "last.ckpt", "checkpoint.pth.tar"])
@pytest.mark.parametrize("is_zip", [True, False])
def test_state_dict_loads_from_each_file_format(name, is_zip, tmp_path):
    arrays, notes = loaded(tmp_path / name, OWN, _use_new_zipfile_serialization=is_zip)
    assert_own(arrays)
    assert notes == [f"7 arrays from {tmp_path / name}"]


@pytest.mark.parametrize("key", ["state_dict", "model", "model_state_dict", "net"])
def test_a_checkpoint_says_which_entry_is_taken(key, tmp_path):
    others = {
        "epoch": 3,
        "loss": torch.tensor(0.5),
        "best": np.float64(0.9),
        "history": np.arange(3),
        "args": argparse.Namespace(data=Path("data"), lr=0.1),
        "optimizer": torch.optim.Adam(NET.parameters()).state_dict(),
    }
    arrays, notes = loaded(tmp_path / "w.pt", {key: OWN, **others})
    assert_own(arrays)
    assert notes[1].startswith(f"they are its entry {key!r}; ignored: epoch, loss")


@pytest.mark.parametrize("prefix", ["module.", "_orig_mod.", "model.", "module.net."])
def test_the_prefix_of_a_wrapper_is_removed(prefix, tmp_path):
    arrays, notes = loaded(tmp_path / "w.pt", {"state_dict": {prefix + name: each for name, each in OWN.items()}})
    assert_own(arrays)
    assert notes[-1] == f"their names are read without the prefix {prefix!r}"


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16, torch.float64])
def test_bfloat16_float16_and_float64_weights_load(dtype, tmp_path):
    assert_own(loaded(tmp_path / "w.pt", {name: each.to(dtype) for name, each in OWN.items()})[0], dtype)


def test_tensors_of_a_gpu(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(torch.serialization, "location_tag", lambda _storage: "cuda:3")
        torch.save(OWN, tmp_path / "w.pt")
    assert b"cuda:3" in (tmp_path / "w.pt").read_bytes()
    assert_own(loaded(tmp_path / "w.pt")[0])


@pytest.mark.parametrize(
    ("saved", "message"),
    [
        (NET, r"got an object of torch.nn.modules.container.Sequential, such as a whole module.*module.state_dict"),
        ({"model": NET}, "such as a whole module"),
        (torch.ones(3), "expected a state_dict; got a Tensor"),
        ({}, "got an empty dict"),
        ({"generator": OWN, "loss": torch.ones(())}, "under one of state_dict.*got the keys generator, loss"),
        ({"model": OWN, "net": OWN}, "expected one state_dict; got one under each of model, net"),
        ({"0.weight": torch.ones(2, 3).to("meta")}, "0.weight: expected a dense tensor of numbers.*on meta"),
    ],
)
def test_file_without_a_usable_state_dict_is_refused(saved, message, tmp_path):
    with pytest.raises(ValueError, match=rf"^weights: .*w\.pt: .*{message}"):
        loaded(tmp_path / "w.pt", saved)


def test_torchscript_is_refused(tmp_path):
    with warnings.catch_warnings(action="ignore"):  # it is deprecated
        torch.jit.script(NET).save(tmp_path / "w.pt")
    with pytest.raises(ValueError, match="got a TorchScript program"):
        loaded(tmp_path / "w.pt")


@pytest.mark.parametrize("length", [0, 2, 700])
def test_a_cut_file_is_refused(length, tmp_path):
    torch.save(OWN, file := tmp_path / "w.pt")
    file.write_bytes(file.read_bytes()[:length])
    with pytest.raises(ValueError, match=r"w\.pt: cannot be read: expected a whole file of torch\.save"):
        loaded(file)


def test_a_module_starts_at_its_checkpoint(tiny, tmp_path):
    import torch_models

    saved = torch_models.cnn(10, 0.0).to(torch.bfloat16).state_dict()
    torch.save({"model": saved, "step": 7}, tmp_path / "w.pt")
    scenario = tiny | {"plugins": ["torch_models"], "model": {"kind": "torch_cnn", "weights": str(tmp_path / "w.pt")}}
    task = build(from_dict(scenario)).task
    np.testing.assert_array_equal(task.init.function(0, None).params["0.weight"], saved["0.weight"].float())
    assert "model: they are its entry 'model'; ignored: step" in task.model.lines()
    torch.save(NET, tmp_path / "w.pt")
    with pytest.raises(ScenarioError, match="such as a whole module"):
        build(from_dict(scenario))
