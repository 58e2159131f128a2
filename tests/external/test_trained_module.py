"""`run.module()` is the model that the run has scored."""

from __future__ import annotations

import numpy as np
import pytest

import psgdsim
from psgdsim.errors import ScenarioError

torch = pytest.importorskip("torch")


def test_a_module_gives_the_target_in_its_units(tiny, tmp_path):
    inputs = np.random.default_rng(0).normal(size=120)
    rows = (f"{value},{300_000 + 50_000 * value}" for value in inputs)
    (tmp_path / "a.csv").write_text("\n".join(["area,price", *rows]) + "\n")
    tiny |= {"data": {"kind": "table", "path": str(tmp_path / "a.csv"), "target": "price", "scale_target": True}}
    tiny |= {"optimizer": {"kind": "sgd", "learning_rate": 0.3}, "max_steps": 30}
    model = psgdsim.models.from_torch(lambda: torch.nn.Linear(1, 1), predict="number")
    module = psgdsim.run(tiny, model=model, out=tmp_path / "run").module()
    at_mean, one_spread_more = module(torch.tensor([[0.0], [1.0]])).flatten().tolist()
    assert at_mean == pytest.approx(300_000 + 50_000 * inputs.mean(), rel=0.02)
    assert one_spread_more - at_mean == pytest.approx(50_000 * inputs.std(), rel=0.1)


def test_changed_code_is_refused_only_if_it_computes_another_model(tiny, tmp_path):
    def net(activation):
        layers = torch.nn.Flatten(), torch.nn.Linear(64, 8), activation, torch.nn.Linear(8, 10)
        return psgdsim.models.from_torch(lambda: torch.nn.Sequential(*layers))

    run = psgdsim.run(tiny | {"data": {"kind": "digits"}}, model=net(torch.nn.ReLU()), out=tmp_path / "run")
    assert run.module(model=net(torch.nn.LeakyReLU(0.0))) is not None
    with pytest.raises(ScenarioError, match="has changed since the run began, and the model's training loss"):
        run.module(model=net(torch.nn.Sigmoid()))
