"""Warnings about PyTorch models that train otherwise than their users expect."""

from __future__ import annotations

import json

import numpy as np
import pytest
from builders.scenarios import small_scenario

import psgdsim
from psgdsim.models import from_torch
from psgdsim.models.base import ModelContext

torch = pytest.importorskip("torch")

DECAY = {"kind": "sgd", "learning_rate": 0.1, "weight_decay": 0.1}


class TwoHeads(torch.nn.Module):
    def __init__(self, *, is_checkpointed=False):
        super().__init__()
        self.used, self.spare, self.is_checkpointed = torch.nn.Linear(64, 10), torch.nn.Linear(10, 10), is_checkpointed

    def forward(self, inputs):
        outputs = self.used(inputs.flatten(1))
        if self.is_checkpointed and outputs.requires_grad:
            return torch.utils.checkpoint.checkpoint(self.spare, outputs, use_reentrant=True)
        return outputs


class ScheduleFree(torch.optim.SGD):
    def eval(self):
        pass


@pytest.fixture
def said(tmp_path_factory):
    def remarks(model, data=None, **changes):
        scenario = small_scenario(
            **{"world_size": 1, "max_steps": 2, **changes}, without=["model", *(["data"] if data else [])]
        )
        objects = {"model": model} | ({"data": data} if data else {})
        run = psgdsim.run(scenario, **objects, out=tmp_path_factory.mktemp("runs") / "run", quiet=True)
        return " ".join(run.summary.get("remarks", ()))

    return remarks


def test_unused_parameters_get_a_warning_if_they_decay(said):
    assert "does not use spare.weight" in said(from_torch(TwoHeads), optimizer=DECAY)
    assert "does not use" not in said(from_torch(TwoHeads))
    assert "does not use" not in said(from_torch(lambda: TwoHeads(is_checkpointed=True)), optimizer=DECAY)


def test_the_default_decay_of_adamw_is_compared_with_pytorch(said):
    assert "is 0.0001 here, but 0.01 in PyTorch" in said(from_torch(TwoHeads), optimizer={"kind": "adamw"})
    assert "0.01 in PyTorch" not in said(from_torch(TwoHeads), optimizer={"kind": "adamw", "weight_decay": 0.01})


@pytest.mark.parametrize("kind", [ScheduleFree, torch.optim.SGD])
def test_an_optimizer_with_a_mode_for_evaluations_gets_a_warning(kind, said):
    model = from_torch(TwoHeads, optimizer=lambda module, rate: kind(module.parameters(), rate))
    text = said(model, strategy={"kind": "local_sgd", "period": 2})
    assert ("eval() is never called" in text) == (kind is ScheduleFree)


@pytest.mark.parametrize("drop_last", [False, True])
def test_short_batches_that_count_as_full_get_a_warning(drop_last, said):
    samples = torch.utils.data.TensorDataset(torch.linspace(0, 1, 5 * 64).reshape(5, 64), torch.arange(5))
    data = psgdsim.data.from_torch([torch.utils.data.DataLoader(samples, 4, drop_last=drop_last)])
    model = from_torch(
        TwoHeads, loss=lambda module, batch: torch.nn.functional.cross_entropy(module(batch[0]), batch[1])
    )
    assert ("are 60 % too high" in said(model, data)) != drop_last


@pytest.mark.parametrize(
    ("lowest", "moments", "is_on", "num"),
    [(0, (0, 1), True, 0), (-0.5, (0, 1), True, 1), (0, (0.3, 0.2), True, 1), (-1, (0.3, 0.2), False, 0)],
)
def test_images_that_are_normalised_twice_get_a_warning(lowest, moments, is_on, num, tmp_path):
    from psgdsim.models.pytorch.hugging_face.images import ImagePreprocessor

    (tmp_path / "preprocessor_config.json").write_text(json.dumps({"image_mean": [0.5], "image_std": [0.5]}))
    problem = ModelContext(np.linspace(lowest, lowest + 1, 8).reshape(2, 2, 2), None, 2, pixel_moments=moments)
    assert len(ImagePreprocessor(tmp_path, None, is_on=is_on).scale_warnings(problem)) == num


@pytest.mark.parametrize("dropout", [0.0, 0.5])
def test_a_module_is_random_only_if_it_draws(dropout):
    from psgdsim.models.pytorch.network import TorchNetwork
    from psgdsim.models.pytorch.trial_passes import has_random_passes

    module = torch.nn.Sequential(torch.nn.Linear(2, 20), torch.nn.Dropout(dropout))
    assert has_random_passes(TorchNetwork(module, ModelContext(np.ones((2, 2), "float32"), None, 20))) == bool(dropout)
