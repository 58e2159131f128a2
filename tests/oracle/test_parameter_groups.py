"""An array in a group trains as it would with an optimizer of the group's settings."""

from __future__ import annotations

import jax
import numpy as np
import optax
import pytest

import psgdsim
from psgdsim.base.arrays.layout import Layout
from psgdsim.core.optimizers import optimizers
from psgdsim.errors import ScenarioError
from psgdsim.optimizers import Optimizer
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.scenario.spec import read_spec

KINDS = [part.name for part in optimizers if part.module.startswith("psgdsim.")]
START = {
    "body": np.float32([[1, -2], [3, 0.5]]),
    "head": {"weight": np.float32([[2, 1], [-1, 4]]), "bias": np.ones(2, "f")},
}


def trained(**spec):
    """Return the parameters that would be evaluated after three steps."""
    optimizer = read_spec(optimizers, spec).build()
    transform, params = optimizer.for_layout(Layout()), START
    state, update = transform.init(params), jax.jit(transform.update)

    def moved(directions):
        return jax.tree.map(lambda p, d: np.asarray(p + optimizer.learning_rate * np.asarray(d)), params, directions)

    for _ in range(3):
        directions, state = update(jax.tree.map(np.cos, params), state, params)
        params = moved(directions)
    return moved(optimizer.to_average(state)) if optimizer.to_average else params


@pytest.mark.parametrize("kind", KINDS)
def test_every_optimizer_has_groups(kind):
    has_decay = any(each.name == "weight_decay" for each in optimizers[kind].parameters)
    usual, own = ({"learning_rate": it} | ({"weight_decay": 5 * it} if has_decay else {}) for it in (0.01, 0.04))
    found = trained(kind=kind, **usual, groups=[{"params": ["head"], **own}])
    np.testing.assert_allclose(found["body"], trained(kind=kind, **usual)["body"], rtol=1e-6)
    own |= {"adam_learning_rate": 0.04} if kind == "muon" else {}
    for name, expected in trained(kind=kind, **own)["head"].items():
        np.testing.assert_allclose(found["head"][name], expected, rtol=1e-6)


@pytest.mark.parametrize("kind", ["signum", "fed_adam", "fed_yogi"])
def test_an_optimizer_without_weight_decay_adds_it_to_the_gradient(kind):
    found = trained(kind=kind, learning_rate=0.01, groups=[{"params": "body", "weight_decay": 100}])
    assert (np.abs(found["body"]) < np.abs(START["body"])).all()
    np.testing.assert_array_equal(found["head"]["weight"], trained(kind=kind, learning_rate=0.01)["head"]["weight"])


def test_a_group_overrides_no_decay():
    keys = {"kind": "adamw", "weight_decay": 0.5}
    found = trained(**keys, no_decay=["head"], groups=[{"params": "vectors", "weight_decay": 0.5}])["head"]
    np.testing.assert_array_equal(found["bias"], trained(**keys)["head"]["bias"])
    np.testing.assert_array_equal(found["weight"], trained(kind="adamw", weight_decay=0.0)["head"]["weight"])


@psgdsim.register_optimizer("own_of_a_groups_test")
def own_optimizer(learning_rate: float = 0.1):
    """Step against the gradient."""
    return Optimizer(learning_rate, lambda: optax.sgd(1.0))


@pytest.mark.parametrize("strategy", [{"kind": "all_reduce"}, {"kind": "asgd"}, {"kind": "fedavg", "local_steps": 2}])
def test_a_rate_of_zero_holds_arrays_still_in_a_run(strategy, tiny, tmp_path):
    optimizer = {"kind": "own_of_a_groups_test", "groups": [{"params": "vectors", "learning_rate": 0}]}
    params = psgdsim.run(tiny | {"optimizer": optimizer, "strategy": strategy}, out=tmp_path / "run").params
    assert (
        {name for name, array in params.items() if not array.any()}
        == {name for name in params if "bias" in name}
        != set()
    )


def test_groups_name_the_small_model_of_timed_as(tiny, tmp_path):
    tiny["optimizer"] |= {"groups": [{"params": "bias", "learning_rate": 0.5}]}
    timed = psgdsim.run(tiny | {"timed_as": {"parameters": 100_000}}, out=tmp_path / "timed")
    for name, array in psgdsim.run(tiny, out=tmp_path / "run").params.items():
        np.testing.assert_allclose(timed.params[name], array, atol=1e-6)


@pytest.mark.parametrize(
    ("kind", "group", "message"),
    [
        (
            "adam",
            {"params": ["bais"], "weight_decay": 0},
            "groups.0.params: nothing matches 'bais'; did you mean 'bias'",
        ),
        ("adam", {"params": ["bias"]}, "optimizer.groups: expected a learning_rate or a weight_decay"),
        ("adam", {"params": ["bias"], "lr": 0.1}, "optimizer.groups.0.lr: unknown key"),
        ("adam", {"params": [], "weight_decay": 0}, "optimizer.groups.0.params: expected"),
        ("own_of_a_groups_test", {"params": ["bias"], "weight_decay": 0}, "transform is not a PerArray"),
    ],
)
def test_a_wrong_group_is_refused(kind, group, message, tiny):
    with pytest.raises(ScenarioError, match=message):
        build(from_dict(tiny | {"optimizer": {"kind": kind, "groups": [group]}}))
