"""An all-reduce weights its sum in the optimizer's step, whose donating variant has the same bits."""

from __future__ import annotations

from dataclasses import replace

import jax
import numpy as np
import optax
import pytest
from builders.scenarios import small_scenario, star

from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_sim
from psgdsim.sim.values.eager import EagerBackend

SCENARIO = small_scenario(
    "sums", world_size=3, batch_size=2, max_steps=2,
    model={"kind": "mlp", "hidden": [4]},
    data={"kind": "synthetic_classification", "num_samples": 18, "num_features": 3, "num_classes": 2},
    topology=star("10 Mbit/s", "1 ms"),
)  # fmt: skip
KINDS = "adam", "sgd", "momentum", "adamw", "signum", "lion", "lamb", "adafactor", "muon", "schedule_free"


def vector(tree):
    return np.concatenate([np.ravel(leaf) for leaf in jax.tree.leaves(tree)])


def remembering_the_parameters():
    """Return an optimizer whose state has the parameters and the gradient themselves, twice each."""

    def update(gradient, state, params):
        step = jax.tree.map(lambda slope, now, before: now - before - slope, gradient, params, state[0])
        return step, (params, params, gradient, gradient)

    return optax.GradientTransformation(lambda params: (params,) * 4, update)


@pytest.mark.parametrize("kind", [None, *KINDS])
def test_a_donating_step_has_the_same_bits_and_spares_the_parameters(kind):
    task = build(from_dict(SCENARIO | {"optimizer": {"kind": kind or "sgd", "learning_rate": 0.1}})).task
    if kind is None:
        task = replace(task, optimizer=replace(task.optimizer, transform=remembering_the_parameters))
    plain, donating, of_mean = (task.init.function(0, None) for _ in range(3))
    for step in range(3):
        mean = jax.tree.map(lambda leaf, step=step: jax.numpy.sin(leaf + step + 1), plain.params)
        total, before = jax.tree.map(lambda leaf: 3 * leaf, mean), donating
        plain, of_mean = task.apply_sum.function(plain, total, 1 / 3), task.apply.function(of_mean, mean)
        donating = task.apply_sum.donating(before, total, 1 / 3)
        assert all(leaf.is_deleted() for leaf in jax.tree.leaves(total))
        assert not any(leaf.is_deleted() for leaf in jax.tree.leaves(before.params))
        if kind == "adam":
            assert all(leaf.is_deleted() for leaf in jax.tree.leaves(before.opt_state))
    np.testing.assert_array_equal(vector(donating), vector(plain))
    np.testing.assert_allclose(vector(plain.params), vector(of_mean.params), atol=1e-5)


@pytest.mark.parametrize(
    ("changes", "is_fused"),
    [
        ({}, True),
        ({"strategy": {"kind": "all_reduce", "algorithm": "tree"}}, True),
        ({"strategy": {"kind": "all_reduce", "algorithm": "broadcast"}}, False),
        ({"batch_size": None, "global_batch_size": 7}, False),
        ({"codec": {"kind": "cast", "dtype": "float16"}}, False),
    ],
    ids=str,
)
def test_only_equal_shares_without_a_codec_are_weighted_in_the_step(changes, is_fused, monkeypatch):
    names, call = [], EagerBackend.call
    monkeypatch.setattr(
        EagerBackend, "call", lambda self, kernel, *a: names.append(kernel.name) or call(self, kernel, *a)
    )
    assert run_sim(build(from_dict(SCENARIO | changes))).error is None
    assert (names.count("apply"), names.count("weighted_sum")) == (3 * 2, 0 if is_fused else 3 * 2)
