"""Streaming DiLoCo against its algorithm in a plain loop, and its limits."""

from __future__ import annotations

from typing import Any

import jax
import numpy as np
import pytest
from builders.scenarios import small_scenario, star
from ground_truth.by_hand import vector

from psgdsim.cli.verify.checks import at_most
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_sim
from psgdsim.strategies.local.streaming_diloco import balance_bins

FREE = star(None, "0 s")

SCENARIO: dict[str, Any] = small_scenario(
    "fragments", world_size=3, global_batch_size=31, max_steps=11,
    model={"kind": "mlp", "hidden": [7]},
    data={"kind": "synthetic_classification", "num_samples": 300, "num_features": 6, "num_classes": 4},
    optimizer={"kind": "sgd", "learning_rate": 0.3}, topology=FREE, evaluate={"every": None}, without=["strategy"],
)  # fmt: skip
"""Not all workers have as many rows."""

SETTINGS: dict[str, Any] = {"period": 4, "fragments": 2, "delay": 1, "mixing": 0.3}


def train(kind: str, settings: dict[str, Any], **changes: Any) -> Any:
    outcome = run_sim(build(from_dict({**SCENARIO, "strategy": {"kind": kind, **settings}, **changes})))
    assert outcome.error is None
    return outcome


def assert_same(one: Any, other: Any) -> None:
    """Compare two models; float32 sums in another order differ by a few units in the last place."""
    for a, b in zip(jax.tree.leaves(one), jax.tree.leaves(other), strict=True):
        np.testing.assert_allclose(a, b, rtol=1e-4, atol=2e-6)


def plain_loop(period: int, fragments: int, delay: int, mixing: float) -> Any:  # noqa: C901 - the algorithm, whole
    """Return the shared model; exchanges take `delay` steps, and all are over with the last step."""
    task = build(from_dict({**SCENARIO, "strategy": {"kind": "all_reduce"}})).task
    num, last = SCENARIO["world_size"], SCENARIO["max_steps"]
    blocks, first = task.blocks(num), task.init.function(0, None)
    states = [first] * num
    shared = [np.asarray(leaf) for leaf in jax.tree.leaves(first.params)]
    structure, momentum = jax.tree.structure(first.params), [np.zeros_like(leaf) for leaf in shared]
    parts = balance_bins([leaf.nbytes for leaf in shared], fragments)
    rows = np.array([len(blocks.ids(1, rank)) for rank in range(num)])
    under_way: dict[int, tuple[int, list[Any]]] = {}  # by fragment: when it began, and the mean changes

    def finish(number: int) -> None:
        _, changes = under_way.pop(number)
        for place, change in zip(parts[number], changes, strict=True):
            momentum[place] = 0.9 * momentum[place] - change
            shared[place] = shared[place] - 0.4 * (0.9 * momentum[place] - change)
        for rank, state in enumerate(states):
            leaves = jax.tree.leaves(state.params)
            for place in parts[number]:
                leaves[place] = mixing * leaves[place] + (1 - mixing) * shared[place]
            states[rank] = state._replace(params=structure.unflatten(leaves))

    for step in range(1, last + 1):
        for rank, state in enumerate(states):
            _, [gradient] = task.gradients.function([state.params], [blocks.ids(step, rank)])
            states[rank] = task.apply.function(state, gradient)
        for number, places in enumerate(parts):
            if number in under_way and (step == last or step == under_way[number][0] + delay):
                finish(number)
            if step == last or step % period == (number + 1) * period // len(parts) % period:
                all_leaves = [jax.tree.leaves(state.params) for state in states]
                means = [np.average([leaves[i] for leaves in all_leaves], axis=0, weights=rows) for i in places]
                under_way[number] = step, [mean - shared[i] for mean, i in zip(means, places, strict=True)]
                if step == last or not delay:
                    finish(number)
    return structure.unflatten(shared)


@pytest.mark.parametrize("changes", [{}, {"delay": 0}, {"fragments": 3, "delay": 2, "mixing": 0.0}])
def test_streaming_diloco_matches_a_reference_loop(changes: dict[str, Any], row: Any) -> None:
    settings = {**SETTINGS, **changes}
    off = np.abs(vector(train("streaming_diloco", settings).models[0]) - vector(plain_loop(**settings))).max()
    name = "streaming_diloco, P = {fragments}, tau = {delay}: largest difference".format(**settings)
    row(at_most(name, 3e-6, float(off), "a loop after arXiv 2501.18512"))


def test_one_fragment_without_delay_and_mixing_is_diloco() -> None:
    settings = {"period": 4, "outer_learning_rate": 0.5, "outer_momentum": 0.8}
    streaming = train("streaming_diloco", {**settings, "fragments": 1, "delay": 0, "mixing": 0.0})
    assert_same(streaming.models, train("diloco", settings).models)


def test_the_exchange_takes_no_time_of_its_own() -> None:
    """Three workers send 2 (N - 1) / N of a fragment, which takes less than the steps that it has."""
    slow = star("100 kbit/s", "0 s")
    changes = {"max_steps": 8, "compute": {"kind": "constant", "time": "100 ms"}, "topology": slow}
    found = [train(kind, {"period": 4}, **changes).time for kind in ("streaming_diloco", "diloco")]
    whole = 8 * 4 * (6 * 7 + 7 + 7 * 4 + 4) / 100e3 * 4 / 3
    assert found[1] == pytest.approx(0.8 + 2 * whole, rel=0.2)
    assert found[0] == pytest.approx(0.8 + whole, rel=0.2)  # only that after the last step is waited for
