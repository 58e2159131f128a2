"""The fast forms of layers have the values and gradients of their definitions, and count as these."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from psgdsim.models import fast_layers
from psgdsim.scenario import from_dict
from psgdsim.scenario.building.compute import GradientProfiler
from psgdsim.scenario.experiment import build


def drawn(*shape):
    return np.random.default_rng(3).standard_normal(shape, np.float32)


def on_accelerator(mixed):
    parts = [each.reshape(2, 5, 2, 3) for each in jnp.split(mixed, 3, axis=-1)]
    return fast_layers.attend_on_accelerator(*parts).reshape(2, 5, 6)


ATTENTION = partial(fast_layers.causal_attention, heads=2)
LAYERS = {
    "product": (lambda values: fast_layers.flat_matmul(values, values[0].T), None, drawn(2, 3, 4)),
    "group norm": (partial(fast_layers.group_norm, groups=2, epsilon=1e-5), None, 3 + drawn(2, 3, 5, 6)),
    "pooling with ties and an odd side": (fast_layers.max_pool, None, drawn(3, 5, 6, 4).round()),
    "attention": (ATTENTION, None, drawn(2, 5, 18)),
    "attention on an accelerator": (ATTENTION, on_accelerator, drawn(2, 5, 18)),
}


def with_gradient(layer, inputs):
    def both(inputs):
        outputs, pull_back = jax.vjp(layer, inputs)
        return outputs, *pull_back(drawn(*outputs.shape))

    return jax.jit(both)(inputs)


@pytest.mark.parametrize(("layer", "fast", "inputs"), LAYERS.values(), ids=LAYERS)
def test_a_fast_form_equals_the_definition(layer, fast, inputs):
    with fast_layers.reference_layers():
        expected = with_gradient(layer, inputs)
    for got, want in zip(with_gradient(fast or layer, inputs), expected, strict=True):
        np.testing.assert_allclose(got, want, atol=1e-5)


@pytest.mark.parametrize(("model", "data"), [("transformer", "text"), ("cnn", "digits"), ("resnet", "digits")])
def test_no_fast_form_is_counted(tiny, monkeypatch, model, data):
    small = {"transformer": {"depth": 1}, "cnn": {}, "resnet": {"depth": 8}}[model]
    task = build(from_dict(tiny | {"model": {"kind": model, **small}, "data": {"kind": data}})).task
    counted = GradientProfiler(task, 4, None).flops()
    with fast_layers.reference_layers():
        monkeypatch.setattr("psgdsim.scenario.building.gradient_work.reference_layers", nullcontext)
        assert counted == GradientProfiler(task, 4, None).flops()
