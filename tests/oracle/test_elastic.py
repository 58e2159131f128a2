"""With faults at fixed steps, each elastic strategy equals a numpy loop over the same members."""

from __future__ import annotations

import itertools

import jax
import numpy as np
import pytest
from builders.churn import scenario, spec

from psgdsim.base.lazy import flatten_util
from psgdsim.codecs import count_sketch
from psgdsim.codecs.sparsify import random_indices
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
    return np.mean([loop.x[rank] for rank in loop.members], axis=0)


def sgp(loop):
    for step, members in enumerate(BY_STEP, 1):
        loop.admit(members)
        w = dict(loop.w)
        x = {r: loop.x[r] + loop.move(r, step, loop.gradient(r, step, loop.x[r] / w[r])) for r in members}
        for before, rank in zip(np.roll(members, 1), members, strict=True):
            loop.x[rank], loop.w[rank] = (x[rank] + x[before]) / 2, (w[rank] + w[before]) / 2
    return np.mean([loop.x[rank] / loop.w[rank] for rank in loop.members], axis=0)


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


# --- error feedback -------------------------------------------------------------------------------------------------


def largest(update, _step):
    return np.abs(update) >= np.sort(np.abs(update))[-2]


@jax.jit
def places(update, step):
    """Return the indices of a shared `random_k` in a run without faults."""
    return random_indices(jax.random.fold_in(jax.random.key(0), step - 1), len(update), 2)


def drawn(update, step):
    return np.isin(np.arange(len(update)), places(update, step))


def drawn_by_bucket(update, step):
    return np.append(True, drawn(update[1:], step))  # the bias is a bucket of its own


class Senders:
    """Each worker's residual and momentum; a new member has neither."""

    def __init__(self, mask, momentum=0.0):
        self.mask, self.momentum, self.kept = mask, momentum, {}

    def mean(self, updates, step):
        sent, before, self.kept = [], self.kept, {}
        for rank, update in updates.items():
            residual, velocity = before.get(rank, (0.0, 0.0))
            velocity = self.momentum * velocity + update
            due = residual + velocity
            sent.append(due * self.mask(due, step))
            self.kept[rank] = due - sent[-1], velocity
        return np.mean(sent, axis=0)


class Pool:
    """The sum of the residuals of a reduction, which a join keeps and a loss clears."""

    def __init__(self, codec):
        self.members, self.residual = set(), 0.0
        self.decoded = jax.jit(lambda due: codec.decode(codec.encode(due, (), None)[0], (), due)[0])

    def mean(self, updates, _step):
        due = np.float32(sum(updates.values()) + self.residual * (self.members <= updates.keys()))
        total = np.asarray(self.decoded(due))
        self.members, self.residual = set(updates), due - total
        return np.float64(total) / len(updates)


def coded_gradients(loop, senders):
    x = loop.x[0]
    for step, members in enumerate(BY_STEP, 1):
        x = x + loop.move(0, step, senders.mean({rank: loop.gradient(rank, step, x) for rank in members}, step))
    return x


def late_gradients(loop, senders):
    """A change of members drops the gradients in flight, and leaves the residuals as they were before these."""
    x, late, num_updates = loop.x[0], {}, 0
    for step, members in enumerate(BY_STEP, 1):
        due, late = late, {rank: loop.gradient(rank, step, x) for rank in members}
        if due.keys() == late.keys():
            num_updates += 1
            x = x + loop.move(0, num_updates, senders.mean(due, step - 1))
    return x


def coded_changes(loop, senders):
    model, buffer = loop.x[0], 0.0
    for i, members in enumerate(BY_ROUND):
        loop.admit(members)
        changes = dict.fromkeys(members, 0.0)
        for rank, step in itertools.product(members, range(4 * i + 1, 4 * i + 5)):
            changes[rank] = changes[rank] + loop.move(rank, step, loop.gradient(rank, step, model + changes[rank]))
        buffer, move = nesterov(buffer, senders.mean(changes, None))
        model = model + move
    return model


def feedback(**codec):
    return {"kind": "error_feedback", "codec": codec}


TOP_K, SHARED = feedback(kind="top_k", k=2), feedback(kind="random_k", k=2, shared=True, seed=0)
SKETCH = {"rows": 1, "columns": 50, "ratio": 0.3, "seed": 0}
CODED = {
    "all_reduce": (CASES["all_reduce"][0], TOP_K, coded_gradients, lambda: Senders(largest)),
    "momentum": (
        CASES["all_reduce"][0],
        {**TOP_K, "kind": "momentum_correction", "momentum": 0.3},
        coded_gradients,
        lambda: Senders(largest, 0.3),
    ),
    "buckets": (CASES["buckets"][0], SHARED, coded_gradients, lambda: Senders(drawn_by_bucket)),
    "double_buffer": (spec("all_reduce", double_buffer=True), SHARED, late_gradients, lambda: Senders(drawn)),
    "reduction": (
        CASES["all_reduce"][0],
        feedback(kind="count_sketch", **SKETCH),
        coded_gradients,
        lambda: Pool(count_sketch(**SKETCH)),
    ),
    "diloco": (CASES["diloco"][0], TOP_K, coded_changes, lambda: Senders(largest)),
    "streaming": (CASES["streaming"][0], TOP_K, coded_changes, lambda: Senders(largest)),
}


@pytest.mark.parametrize("name", CODED)
def test_survivors_keep_their_error_feedback_and_new_members_have_none(name):
    strategy, codec, loop, senders = CODED[name]
    experiment = build(from_dict(scenario(strategy, codec=codec)))
    got = flatten_util.ravel_pytree(run_scenario(experiment).models[0])[0]
    np.testing.assert_allclose(got, loop(Loop(experiment.task), senders()), rtol=0, atol=1e-5)
