"""Steps with convolutions are separate calls, because XLA computes them slowly inside a loop."""

from __future__ import annotations

import pytest

from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import pays_off


@pytest.mark.parametrize(
    ("model", "data", "expected"),
    [
        ({"kind": "cnn"}, {"kind": "digits"}, True),
        ({"kind": "resnet", "depth": 8, "norm": "batch", "trainable": ["last"]}, {"kind": "digits"}, True),
        ({"kind": "mlp", "dropout": 0.1}, {"kind": "digits"}, False),
        ({"kind": "transformer", "depth": 1}, {"kind": "text"}, False),
        ({"kind": "quadratic"}, {"kind": "none"}, False),
    ],
    ids=["cnn", "frozen resnet", "mlp", "transformer", "quadratic"],
)
def test_convolutions_are_found(tiny, model, data, expected):
    task = build(from_dict(tiny | {"model": model, "data": data})).task
    assert task.has_convolutions is expected
    assert task.gains_from_loops is pays_off(40, 10**4, 0, task) is not expected
    assert pays_off(10**6, 10**6, 0, task)  # the fast engines need less memory
