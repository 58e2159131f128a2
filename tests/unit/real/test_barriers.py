"""real.worker.barriers: who meets whom after a step, what is evaluated when, and what ends a rank that runs freely."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager

import numpy as np
import pytest

from psgdsim.core.stop_rules import Schedule
from psgdsim.real.worker import barriers
from psgdsim.real.worker.barriers import AsyncStop, DeferredEvaluations, PendingEvalSnapshot, SyncBarrier


class Node:
    """A node that notes what it was while it waited."""

    def __init__(self, now=0.0):
        self.step_time, self.now, self.models, self.was = now, now + 0.25, ["model"], []

    @contextmanager
    def at_barrier(self):
        self.was.append("meeting")
        yield

    @contextmanager
    def busy(self):
        self.was.append("busy")
        yield


def deferred(accuracy=0.5, is_urgent=False):
    told = []

    async def evaluate(step, models):
        return [{"test_accuracy": accuracy - 0.1}, {"test_accuracy": accuracy + 0.1}]

    async def tell(step, time, rows):
        told.append((step, time, len(rows)))

    return DeferredEvaluations(evaluate, observe_nothing, tell, is_urgent=is_urgent), told


async def observe_nothing(_step):
    pass


def schedule(**more):
    return Schedule(**{"last_step": 6, **more})


def decide(ends, step, now=0.0):
    node = Node(now)
    return asyncio.run(ends.should_continue(node, step)), node.was


def test_sync_barrier_synchronizes_only_at_scheduled_steps():
    met = []

    async def meet(step):
        met.append(step)
        return step < 5

    ends = SyncBarrier(schedule(evaluate_every=2), meet)
    assert [decide(ends, step) for step in (1, 2, 6)] == [(True, []), (True, ["meeting"]), (False, ["meeting"])]
    assert met == [2, 6]


@pytest.mark.parametrize(("limit", "value"), [("MAX_SNAPSHOTS", 2), ("MAX_SNAPSHOT_NBYTES", 200)])
def test_models_are_kept_up_to_a_limit_and_evaluated_in_order(monkeypatch, limit, value):
    monkeypatch.setattr(barriers, limit, value)
    models = [{"w": np.zeros(100, np.uint8)}]

    async def main():
        pictures, told = deferred()
        found = [await pictures.submit(PendingEvalSnapshot(step, float(step), models)) for step in (1, 2, 3)]
        assert (list(map(len, found)), told) == ([0, 0, 2], [(3, 3.0, 2)])
        await pictures.evaluate_all()
        assert told == [(3, 3.0, 2), (1, 1.0, 2), (2, 2.0, 2)]
        assert await pictures.submit(PendingEvalSnapshot(4, 4.0, [])) == []

    asyncio.run(main())


@pytest.mark.parametrize(("step", "goes_on", "kept"), [(1, True, []), (2, True, [2]), (6, False, [6])])
def test_async_stop_snapshots_the_model_at_evaluation_steps(step, goes_on, kept):
    pictures, told = deferred()
    ends = AsyncStop(schedule(evaluate_every=2), pictures, None)
    assert decide(ends, step)[0] == goes_on
    asyncio.run(pictures.evaluate_all())
    assert [step for step, *_ in told] == kept


def test_the_last_models_are_evaluated_whenever_the_run_ends():
    pictures, told = deferred()
    assert decide(AsyncStop(schedule(max_time=3.0), pictures, None), 1, now=3.5) == (False, ["busy"])
    asyncio.run(pictures.evaluate_all())
    assert told == [(1, 3.5, 2)]


def test_a_step_that_ended_just_before_the_time_limit_is_not_the_last():
    assert decide(AsyncStop(schedule(max_time=3.0), None, None), 1, now=2.9) == (True, [])


@pytest.mark.parametrize(("accuracy", "goes_on"), [(0.5, True), (0.9, False)])
def test_target_accuracy_is_checked_immediately(accuracy, goes_on):
    pictures, told = deferred(accuracy, is_urgent=True)
    ends = AsyncStop(schedule(evaluate_every=2, target_accuracy=0.8), pictures, None)
    assert decide(ends, 2) == (goes_on, ["busy"])
    assert told == [(2, 0.0, 2)]


def test_async_ranks_report_at_the_final_barrier_if_they_hit_the_target():
    met = []

    async def meet(step, is_reached):
        met.append((step, is_reached))

    first = AsyncStop(schedule(evaluate_every=2, target_accuracy=0.8), deferred(0.9, is_urgent=True)[0], meet)
    second = AsyncStop(schedule(evaluate_every=2, target_accuracy=0.8), None, meet)
    assert decide(second, 2) == (True, [])
    assert decide(first, 2) == (False, ["busy", "meeting"])
    second.must_end = True
    assert decide(second, 3) == (False, ["meeting"])
    assert met == [(2, True), (3, False)]


@pytest.mark.parametrize(("step", "is_urgent", "seconds"), [(2, True, 1.0), (2, False, 0.0), (6, True, 0.0)])
def test_only_evaluations_that_hold_up_another_step_count_as_training_time(step, is_urgent, seconds):
    node = Node()

    async def evaluate(_step, _models):
        node.now += 1.0
        return [{"test_accuracy": 0.5}]

    async def ignore(*_):
        pass

    stop = AsyncStop(
        schedule(evaluate_every=2), DeferredEvaluations(evaluate, observe_nothing, ignore, is_urgent=is_urgent), None
    )
    asyncio.run(stop.should_continue(node, step))
    assert stop.evaluation_seconds == seconds
