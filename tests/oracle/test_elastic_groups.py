"""Groups that leave and join: the values of a numpy loop over the same groups, and the bytes of their shards."""

from __future__ import annotations

import numpy as np
import pytest
from builders.churn import PAIRS, scenario, views
from draws.drawn_jobs import by_group_clock, by_messages

from psgdsim.base.lazy import flatten_util
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_sim

FAULTS = [
    {"kind": "crash", "rank": 1, "at_step": 2, "restart_at_step": 9},
    {"kind": "join", "rank": 4, "at_step": 5},
    {"kind": "crash", "rank": 2, "at_step": 14},
]
BY_STEP = [[0, 1]] + [[1]] * 3 + [[1, 2]] * 4 + [[0, 1, 2]] * 5 + [[0, 2]] * 3
"""The pairs that end each step."""

DONOR = 1


def flat(tree):
    return np.float64(flatten_util.ravel_pytree(tree)[0])


class Loop:
    """The shared model, and each pair's parameters, momentum and residual."""

    def __init__(self, task):
        self._task = task
        start, self._unravel = flatten_util.ravel_pytree(task.init.function(0, None).params)
        self.model = np.float64(start)
        self.outer = 0.0
        self.x = np.tile(self.model, (3, 1))
        self.m = np.zeros_like(self.x)
        self.e = np.zeros_like(self.x)

    def _gradient(self, pair, step):
        ids = [self._task.blocks(6).ids(step, rank) for rank in (2 * pair, 2 * pair + 1)]
        _, gradients = self._task.gradients.function([self._unravel(np.float32(self.x[pair]))] * 2, ids)
        return np.mean([flat(each) for each in gradients], axis=0)

    def run(self, exchange):
        for step, pairs in enumerate(BY_STEP, 1):
            for new in set(pairs) - set(BY_STEP[max(0, step - 2)]):
                self.x[new], self.m[new], self.e[new] = self.x[DONOR], self.m[DONOR], 0.0
            for pair in pairs:
                self.m[pair] = 0.5 * self.m[pair] + self._gradient(pair, step)
                self.x[pair] -= 0.02 * 0.8 ** ((step - 1) // 3) * self.m[pair]
            exchange(self, pairs, step)
        return self.x[0]


def all_reduce(loop, pairs, _step):
    loop.x[pairs] = loop.x[pairs].mean(axis=0)
    loop.m[pairs] = loop.m[pairs].mean(axis=0)


def sparta(loop, pairs, _step):
    loop.x[pairs] = loop.x[pairs].mean(axis=0)


def diloco(loop, pairs, step):
    if step % 4 == 0:
        change = loop.x[pairs].mean(axis=0) - loop.model
        loop.outer = 0.9 * loop.outer + change
        loop.x[pairs] = loop.model = loop.model + 0.7 * (change + 0.9 * loop.outer)


def no_loco(loop, pairs, step):
    if step % 4 == 0:  # up to three islands form one group
        loop.outer = 0.5 * loop.outer + 0.7 * (loop.x[pairs].mean(axis=0) - loop.model)
        loop.x[pairs] = loop.model = loop.model + loop.outer


def des_loc(loop, pairs, step):
    if step % 3 == 0:
        loop.m[pairs] = loop.m[pairs].mean(axis=0)
    if step % 4 == 0:
        loop.x[pairs] = loop.x[pairs].mean(axis=0)


def sparse_loco(loop, pairs, step):
    if step % 4 == 0:
        e = 0.95 * loop.e[pairs] + loop.x[pairs] - loop.model
        is_sent = abs(e) == abs(e[:, 1:]).max(axis=1, keepdims=True)
        is_sent[:, 0] = True  # the bias is an array of its own
        loop.e[pairs] = e * ~is_sent
        loop.x[pairs] = loop.model = loop.model + (e * is_sent).sum(axis=0) / np.maximum(1, is_sent.sum(axis=0))


@pytest.mark.parametrize(
    ("exchange", "settings"),
    [
        pytest.param(all_reduce, {}, id="all_reduce"),
        pytest.param(diloco, {"period": 4}, id="diloco"),
        pytest.param(diloco, {"period": 4, "replicas": 2, "shard": None}, id="replicas"),
        pytest.param(des_loc, {"period": 4, "first_moment_period": 3}, id="des_loc"),
        pytest.param(sparse_loco, {"period": 4, "bits": None}, id="sparse_loco"),
        pytest.param(no_loco, {"period": 4}, id="no_loco"),
        pytest.param(sparta, {"density": 1}, id="sparta"),
    ],
)
def test_the_model_is_that_of_a_loop_over_the_same_groups(exchange, settings):
    strategy = {"kind": exchange.__name__, **PAIRS, **settings}
    large = {"parameters": 64, "layers": 1, "width": 4}
    experiment = build(from_dict(scenario(strategy, world_size=6, faults=FAULTS, timed_as=large)))
    outcome = run_sim(experiment)
    assert outcome.error is None
    assert flat(outcome.models[0]) == pytest.approx(Loop(experiment.task).run(exchange), abs=1e-5)


@pytest.mark.parametrize(
    ("strategy", "num_arrays"),
    [
        pytest.param({"kind": "all_reduce", "shard": {"group": 4}}, 2, id="model and momentum"),
        pytest.param({"kind": "diloco", "period": 2, "replicas": 4, "shard": {"group": 2}}, 3, id="and outer momentum"),
    ],
)
def test_each_rank_fetches_one_shard_from_its_peer_and_all_at_once(strategy, num_arrays):
    given = scenario(
        strategy | {"on_peer_loss": "drop"},
        world_size=8,
        model={"kind": "sized", "parameters": 8_000_000, "layers": 2},
        data={"kind": "none"},
        faults=[{"kind": "crash", "rank": 2, "at_step": 1, "restart_at_step": 3}],
        max_steps=3,
    )
    outcome = run_sim(build(from_dict(given)))
    found = outcome.membership.summary()
    assert views(found)[-1] == (2, list(range(8)))
    nbytes = num_arrays * 4 * 8_000_000 / strategy["shard"]["group"]
    for donor in range(4, 8):
        sends = [event for event in outcome.reports[donor].events if event.name == "state.3"]
        assert {event.peer for event in sends} == {donor - 4}
        assert sum(event.nbytes for event in sends) == pytest.approx(nbytes, abs=2000)
    assert found["recover_s"] == pytest.approx(8 * nbytes / 1e6, rel=1e-3)


@pytest.mark.parametrize("engine", [by_group_clock, by_messages])
@pytest.mark.parametrize("kind", ["all_reduce", "diloco"])
def test_the_copy_of_a_16_bit_shard_has_its_master_copy(engine, kind):
    given = scenario(
        {"kind": kind, **PAIRS} | ({"period": 1} if kind == "diloco" else {}),
        model={"kind": "sized", "parameters": 8_000_000, "layers": 2, "dtype": "bfloat16"},
        data={"kind": "none"},
        optimizer={"kind": "adamw", "learning_rate": 0.1},
        faults=[{"kind": "join", "rank": 2, "at_step": 2}],
        max_steps=2,
    )
    per_parameter = 2 + 4 + 8 + (2 if kind == "diloco" else 0)  # parameters, master copy, moments, outer momentum
    seconds = 8 * per_parameter * 4_000_000 / 1e6
    assert engine(given).membership.summary()["recover_s"] == pytest.approx(seconds, rel=1e-3)
