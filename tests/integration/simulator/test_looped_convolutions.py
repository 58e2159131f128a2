"""Steps with convolutions are separate calls, because XLA computes them slowly inside a loop."""

from __future__ import annotations

from dataclasses import replace

import jax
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
    assert pays_off(40, 10**4, 0, task) is not expected
    assert pays_off(10**6, 10**6, 0, task)  # the fast engines need less memory


def _convolve(values):
    return jax.numpy.convolve(values.ravel(), values.ravel()[:1]).reshape(values.shape)


def conv_general_dilated(values):
    return 2 * values


@pytest.mark.parametrize(
    ("layer", "expected"),
    [
        (jax.checkpoint(_convolve), True),
        (jax.custom_vjp(_convolve), True),
        (lambda values: jax.lax.cond(values.sum() > 0, _convolve, jax.numpy.sin, values), True),
        (lambda values: jax.lax.map(_convolve, values), True),
        (jax.jit(conv_general_dilated), False),
    ],
    ids=["remat", "custom gradient", "branch", "loop", "only the name"],
)
def test_nested_convolutions_are_found(tiny, layer, expected):
    if isinstance(layer, jax.custom_vjp):
        layer.defvjp(lambda values: (values, None), lambda _, slope: (slope,))
    task = build(from_dict(tiny | {"model": {"kind": "mlp"}, "data": {"kind": "digits"}})).task
    model = replace(task.model, apply=lambda params, inputs: layer(task.model.apply(params, inputs)), stages=())
    assert replace(task, model=model).has_convolutions is expected
