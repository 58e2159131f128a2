"""With faults at fixed steps, each elastic strategy equals a numpy loop over the same members."""

from __future__ import annotations

import numpy as np
import pytest
from churn import scenario, spec

from psgdsim.base.lazy import flatten_util
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.testing.training import run_scenario

BY_STEP = [[0, 1, 2]] * 2 + [[1, 2]] * 2 + [[1, 2, 3]] * 4 + [[0, 1, 2, 3]] * 5 + [[0, 1, 3]] * 3
BY_ROUND = [[1, 2], [1, 2, 3], [0, 1, 2, 3], [0, 1, 3]]
DONOR = 1


class Loop:
    """Each worker's parameters, momentum and push-sum weight; a new member copies those of the donor."""

    def __init__(self, task):
        self._task = task
        start, self._unravel = flatten_util.ravel_pytree(task.init.function(0, None).params)
        self.x = dict.fromkeys(range(4), np.float64(start))
        self.m, self.w = dict.fromkeys(range(4), 0.0), dict.fromkeys(range(4), 1.0)
        self.members = [0, 1, 2]

    def admit(self, members):
        for rank in set(members) - set(self.members):
            self.x[rank], self.m[rank], self.w[rank] = self.x[DONOR], self.m[DONOR], self.w[DONOR]
        self.members = members

    def gradient(self, rank, step, at):
        ids = self._task.blocks(4).ids(step, rank)
        _, [gradient] = self._task.gradients.function([self._unravel(np.float32(at))], [ids])
        return np.float64(flatten_util.ravel_pytree(gradient)[0])

    def move(self, rank, step, gradient):
        self.m[rank] = 0.5 * self.m[rank] + gradient
        return -rate(step) * self.m[rank]


def rate(step):
    return 0.02 * 0.8 ** ((step - 1) // 3)


def all_reduce(loop):
    for step, members in enumerate(BY_STEP, 1):
        loop.admit(members)
        mean = np.mean([loop.gradient(rank, step, loop.x[rank]) for rank in members], axis=0)
        loop.x |= {rank: loop.x[rank] + loop.move(rank, step, mean) for rank in members}
    return loop.x[0]


def d_psgd(loop):
    for step, members in enumerate(BY_STEP, 1):
        loop.admit(members)
        x, num = dict(loop.x), len(members)
        for i, rank in enumerate(members):
            ring = {members[(i + offset) % num] for offset in (-1, 0, 1)}
            mixed = np.mean([x[other] for other in ring], axis=0)
            loop.x[rank] = mixed + loop.move(rank, step, loop.gradient(rank, step, x[rank]))
    return loop.x[0]


def sgp(loop):
    for step, members in enumerate(BY_STEP, 1):
        loop.admit(members)
        w = dict(loop.w)
        x = {r: loop.x[r] + loop.move(r, step, loop.gradient(r, step, loop.x[r] / w[r])) for r in members}
        for before, rank in zip(np.roll(members, 1), members, strict=True):
            loop.x[rank], loop.w[rank] = (x[rank] + x[before]) / 2, (w[rank] + w[before]) / 2
    return loop.x[0] / loop.w[0]


def rounds(outer):
    """Return the loop of local steps with `outer(buffer, change, workers, step) -> (buffer, move)`."""

    def run(loop):
        model, buffer = loop.x[0], 0.0
        for i, members in enumerate(BY_ROUND):
            loop.admit(members)
            for rank in members:
                loop.x[rank] = model
                for step in range(4 * i + 1, 4 * i + 5):
                    loop.x[rank] = loop.x[rank] + loop.move(rank, step, loop.gradient(rank, step, loop.x[rank]))
            change = np.mean([loop.x[rank] for rank in members], axis=0) - model
            buffer, move = outer(buffer, change, len(members), 4 * i + 4)
            model = model + move
        return model

    return run


def nesterov(buffer, change, *_):
    buffer = 0.9 * buffer + change
    return buffer, 0.7 * (0.9 * buffer + change)


LIKE_DILOCO = {"fragments": 1, "delay": 0, "mixing": 0, "outer_learning_rate": 0.7}
CASES = {
    "all_reduce": (spec("all_reduce"), all_reduce),
    "broadcast": (spec("all_reduce", algorithm="broadcast"), all_reduce),
    "halving": (spec("all_reduce", algorithm="halving_doubling"), all_reduce),
    "doubling": (spec("all_reduce", algorithm="recursive_doubling"), all_reduce),
    "direct": (spec("all_reduce", algorithm="direct"), all_reduce),
    "tree": (spec("all_reduce", algorithm="tree"), all_reduce),
    "pipelined": (spec("all_reduce", algorithm="pipelined_tree", segments=2), all_reduce),
    "hierarchical": (spec("all_reduce", algorithm="hierarchical", group_size=2), all_reduce),
    "leaders": (spec("all_reduce", algorithm="leaders", group_size=3), all_reduce),
    "buckets": (spec("all_reduce", bucket_size="4 B"), all_reduce),
    "d_psgd": (spec("d_psgd"), d_psgd),
    "torus": (spec("d_psgd", graph="torus", dims=[4]), d_psgd),
    "sgp": (spec("sgp", graph="ring", tau=0), sgp),
    "local_sgd": (spec("local_sgd"), rounds(lambda _, change, *__: (0.0, change))),
    "diloco": (spec("diloco"), rounds(nesterov)),
    "streaming": (spec("streaming_diloco", **LIKE_DILOCO), rounds(nesterov)),
    "bmuf": (spec("bmuf"), rounds(lambda v, change, num, _: [(1 - 1 / num) * v + change] * 2)),
    "slow_mo": (spec("slow_mo"), rounds(lambda v, change, _, t: [0.7 * rate(t) / rate(t - 4) * v + change] * 2)),
}


@pytest.mark.parametrize("name", CASES)
def test_a_run_equals_a_loop_over_the_same_members(name):
    strategy, loop = CASES[name]
    experiment = build(from_dict(scenario(strategy)))
    got = flatten_util.ravel_pytree(run_scenario(experiment).models[0])[0]
    np.testing.assert_allclose(got, loop(Loop(experiment.task)), rtol=0, atol=1e-5)
