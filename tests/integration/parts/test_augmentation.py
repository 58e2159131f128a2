"""Random crops, flips and transforms change training, and keep every promise about its results."""

from __future__ import annotations

import numpy as np
import pytest
from builders.scenarios import PATIENT

import psgdsim
from psgdsim.sim import run as engines

MODULE = """
import torch
from psgdsim.data import from_torch, register_dataset
from psgdsim.models import from_torch as module, register_model


class Noisy(torch.utils.data.Dataset):
    def __len__(self):
        return 60

    def __getitem__(self, index):
        return 2 * torch.eye(3)[index % 3, :, None] + torch.randn(2, 3, 4), index % 3


def make(shape, outputs):
    return torch.nn.Sequential(torch.nn.Conv2d(shape[0], outputs, shape[1:]), torch.nn.Flatten(), torch.nn.Dropout(0.1))


register_dataset("noisy_of_a_test")(lambda: from_torch(Noisy()))
register_model("conv_of_a_test")(lambda: module(make))
"""


@pytest.fixture
def cropped(tiny):
    return tiny | {"data": {"kind": "digits", "standardize": True, "crop": 1, "flip": True}, "execution": "exact"}


def test_augmentation_changes_training_alike_in_each_engine_and_after_resuming(cropped, tmp_path, monkeypatch):
    whole = psgdsim.run(cropped, out=tmp_path / "whole")
    plain = psgdsim.run(cropped, out=tmp_path / "plain", overrides=["data.crop=0", "data.flip=false"])
    assert whole.summary["params_sha256"] != plain.summary["params_sha256"]
    psgdsim.run(cropped | {"max_steps": 2, "checkpoint": {"every": "2 steps"}}, out=tmp_path / "resumed")
    resumed = psgdsim.resume(tmp_path / "resumed", overrides="max_steps=4")
    assert resumed.summary["params_sha256"] == whole.summary["params_sha256"]
    monkeypatch.setattr(engines, "pays_off", lambda *_: True)
    quick = psgdsim.run(cropped | {"execution": "batched"}, out=tmp_path / "quick")
    assert quick.summary["engine"] == "vectorized"
    for name, array in whole.params.items():
        np.testing.assert_allclose(quick.params[name], array, atol=1e-5)


@pytest.mark.real
def test_both_modes_read_the_same_transforms_of_a_pytorch_dataset(tiny, tmp_path, monkeypatch):
    pytest.importorskip("torch", reason="needs the extra torch")
    (tmp_path / "noisy_parts.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    tiny |= {"plugins": ["noisy_parts"], "data": {"kind": "noisy_of_a_test"}, "model": {"kind": "conv_of_a_test"}}
    tiny |= {"world_size": 2, "max_steps": 8, "execution": "exact", **PATIENT}  # loading torch holds up heartbeats
    sim, real = (psgdsim.run(tiny, mode=mode, out=tmp_path / mode).summary for mode in ("sim", "real"))
    assert (sim["params_sha256"], sim["final"]) == (real["params_sha256"], real["final"])
    assert sim["final"]["test_accuracy"] > 0.9
