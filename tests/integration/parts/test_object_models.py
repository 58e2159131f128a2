"""Models whose parameters are objects are trained as those of dicts are, by every strategy and in both modes."""

from __future__ import annotations

from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from own_parts import plugin_models

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.models import Model, register_model, softmax_regression
from psgdsim.models.layers import cross_entropy

STRATEGIES = [
    {"kind": "all_reduce", "algorithm": "broadcast"},
    {"kind": "all_reduce", "algorithm": "ring", "bucket_size": "1 kB"},
    {"kind": "parameter_server"},
    {"kind": "local_sgd", "period": 2},
    {"kind": "d_psgd"},
]


def trained(scenario, folder, **changes):
    """Return the parameters that a run ends with, in the order of their sizes."""
    params = psgdsim.run({**scenario, **changes}, out=folder).params
    return sorted(params.values(), key=np.size)


@pytest.mark.parametrize("form", plugin_models.FORMS)
def test_any_class_that_jax_knows_holds_parameters(form, tiny, tmp_path):
    plain = trained(tiny, tmp_path / "plain", model={"kind": "softmax_regression"})
    found = trained(tiny, tmp_path / "found", model={"kind": f"{form}_for_test"})
    for ours, theirs in zip(found, plain, strict=True):
        np.testing.assert_allclose(ours, theirs, atol=1e-7)


@pytest.mark.parametrize("strategy", STRATEGIES, ids=lambda strategy: strategy["kind"])
def test_module_parameters_train_like_plain_ones_in_each_strategy(strategy, tiny, tmp_path):
    plain = trained(tiny, tmp_path / "plain", model={"kind": "softmax_regression"}, strategy=strategy)
    found = trained(tiny, tmp_path / "found", model={"kind": "module_for_test"}, strategy=strategy)
    for ours, theirs in zip(found, plain, strict=True):
        np.testing.assert_allclose(ours, theirs, atol=1e-6)


@pytest.mark.real
def test_module_parameters_give_the_same_bits_and_bytes_in_real_mode(tiny, tmp_path):
    changes = {
        "model": {"kind": "module_for_test"},
        "strategy": {"kind": "parameter_server"},
        "plugins": ["own_parts.plugin_models"],
        "execution": "exact",
    }
    simulated = psgdsim.run({**tiny, **changes}, out=tmp_path / "sim")
    real = psgdsim.run({**tiny, **changes}, out=tmp_path / "real", mode="real")
    assert real.params.keys() == {"weight", "bias"}
    assert real.summary["params_sha256"] == simulated.summary["params_sha256"]
    assert real.summary["bytes"]["payload_total"] == simulated.summary["bytes"]["payload_total"]


class Unknown:
    """A class that jax does not know."""


@pytest.mark.parametrize(
    ("params", "message"),
    [
        ({"line": Unknown()}, "its parameter 'line' is a Unknown, which jax does not know; register the class"),
        ({"a": jnp.ones(2), "count": jnp.int32(3)}, "its parameter 'count' has int32: expected floats"),
        ({"width": 3}, "it has no parameters"),
    ],
)
def test_untrainable_parameters_are_refused(params, message, tiny, tmp_path):
    @register_model(f"odd_{len(message)}_for_test")
    def odd() -> Model:
        """Have parameters that nobody can train."""
        base = softmax_regression()
        return Model(lambda _key, _shape, _num: params, base.apply, base.loss, base.is_correct)

    with pytest.raises(ScenarioError, match=message):
        psgdsim.run({**tiny, "model": {"kind": f"odd_{len(message)}_for_test"}}, out=tmp_path / "run")


def test_dropout_gets_the_parameters_in_the_users_own_class(tiny):
    class Weights(NamedTuple):
        matrix: Any

    def trained_with(wrap, unwrap):
        def apply(params, inputs):
            return inputs.reshape(len(inputs), -1) @ unwrap(params)

        def noisy_apply(params, inputs, key):
            return apply(params, inputs * jax.random.bernoulli(key, 0.5, inputs.shape))

        model = Model(lambda *_: wrap(jnp.zeros((64, 10))), apply, cross_entropy, noisy_apply=noisy_apply)
        return psgdsim.run(tiny, model=model).summary["final"]

    del tiny["model"]
    assert trained_with(Weights, lambda params: params.matrix) == trained_with(
        lambda w: {"w": w}, lambda params: params["w"]
    )
