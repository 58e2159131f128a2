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


@pytest.mark.parametrize("kind", [ScheduleFree, torch.optim.SGD])
def test_an_optimizer_with_a_mode_for_evaluations_gets_a_warning(kind, said):
    model = from_torch(
        lambda: torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10)),
        optimizer=lambda module, rate: kind(module.parameters(), rate),
    )
    text = said(model, strategy={"kind": "local_sgd", "period": 2})
    assert ("eval() is never called" in text) == (kind is ScheduleFree)


@pytest.mark.parametrize(
    ("lowest", "moments", "is_on", "num"),
    [(0, (0, 1), True, 0), (-0.5, (0, 1), True, 1), (0, (0.3, 0.2), True, 1), (-1, (0.3, 0.2), False, 0)],
)
def test_images_that_are_normalised_twice_are_refused(lowest, moments, is_on, num, tmp_path):
    from psgdsim.models.pytorch.hugging_face.images import ImagePreprocessor

    (tmp_path / "preprocessor_config.json").write_text(json.dumps({"image_mean": [0.5], "image_std": [0.5]}))
    problem = ModelContext(np.linspace(lowest, lowest + 1, 8).reshape(2, 2, 2), None, 2, pixel_moments=moments)
    assert len(ImagePreprocessor(tmp_path, None, is_on=is_on).scale_problems(problem)) == num
