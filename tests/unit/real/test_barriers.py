"""real.worker.barriers: who meets whom after a step, what is evaluated when, and what ends a rank that runs freely."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager
from types import SimpleNamespace

import numpy as np
import pytest

from psgdsim.core.metrics.base import MetricCriterion
from psgdsim.core.stop_rules import Schedule, StopTarget
from psgdsim.real.clock import TrainingClock
from psgdsim.real.worker import snapshots
from psgdsim.real.worker.barriers import AsyncStop, ServerBarrier, SyncBarrier
from psgdsim.real.worker.snapshots import ModelSnapshot, SnapshotQueue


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


class Evaluations:
    """A queue of snapshots whose evaluations wait until `may_finish` is set, and note their steps in `told`."""

    def __init__(self, when, accuracy=0.5):
        self.told = []
        self.may_finish = asyncio.Event()
        self.accuracy = accuracy
        self.queue = SnapshotQueue(self.evaluate, self.observe, self.tell, when)

    async def evaluate(self, _snapshot):
        await self.may_finish.wait()
        return [{"test_accuracy": self.accuracy - 0.1}, {"test_accuracy": self.accuracy + 0.1}]

    async def observe(self, _snapshot):
        pass

    async def tell(self, step, time, rows):
        self.told.append((step, time, len(rows)))


def deferred(accuracy=0.5, when="afterwards"):
    evaluations = Evaluations(when, accuracy)
    evaluations.may_finish.set()
    return evaluations.queue, evaluations.told


async def settle():
    for _ in range(20):
        await asyncio.sleep(0)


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
    monkeypatch.setattr(snapshots, limit, value)
    models = [{"w": np.zeros(100, np.uint8)}]

    async def main():
        pictures, told = deferred()
        for step in (1, 2, 3):
            await pictures.submit(ModelSnapshot(step, float(step), models))
        await settle()
        assert told == [(1, 1.0, 2)]
        await pictures.evaluate_all()
        assert told == [(1, 1.0, 2), (2, 2.0, 2), (3, 3.0, 2)]

    asyncio.run(main())


def test_a_rank_trains_on_while_it_evaluates_and_ends_with_a_model_that_meets_the_target():
    async def main():
        evaluations = Evaluations("beside training", accuracy=0.9)
        ends = AsyncStop(schedule(last_step=20, evaluate_every=2, target_accuracy=0.8), evaluations.queue, None)
        assert [await ends.should_continue(Node(step), step) for step in (1, 2, 3, 4)] == [True] * 4
        evaluations.may_finish.set()
        await settle()
        evaluations.accuracy = 0.5  # a dip, with which the run must not end
        assert await ends.should_continue(Node(5), 5)
        evaluations.accuracy = 0.9
        assert not await ends.should_continue(Node(6), 6)
        assert [step for step, *_ in evaluations.told] == [2, 4, 5, 6]
        assert ends.evaluation_seconds == 0

    asyncio.run(main())


def test_a_resumed_rank_continues_to_count_its_patience():
    target = StopTarget(MetricCriterion("test_accuracy", "max"), None, patience=2)
    ends = AsyncStop(schedule(last_step=20, evaluate_every=2, target=target), deferred(0.5, "at once")[0], None)
    ends.begin(0.0, [{"step": 2, "test_accuracy": 0.9}, {"step": 4, "test_accuracy": 0.8}])
    assert not decide(ends, 6)[0]


def test_a_rank_waits_for_evaluations_that_lag_beyond_the_limit(monkeypatch):
    monkeypatch.setattr(snapshots, "MAX_SNAPSHOTS", 2)

    async def main():
        evaluations = Evaluations("beside training")
        for step in (1, 2):
            await evaluations.queue.submit(ModelSnapshot(step, 0.0, []))
        third = asyncio.create_task(evaluations.queue.submit(ModelSnapshot(3, 0.0, [])))
        await settle()
        assert not third.done()
        evaluations.may_finish.set()
        await third

    asyncio.run(main())


def test_a_leading_server_pauses_all_clocks_while_it_evaluates():
    sent, clock = [], TrainingClock()

    async def send(message):
        sent.append(message)

    async def main():
        evaluations = Evaluations("at once", accuracy=0.9)
        plan = schedule(evaluate_every=2, target_accuracy=0.8)
        ends = ServerBarrier(plan, SyncBarrier(plan, None), evaluations.queue, clock, send)
        node = Node()
        node.log = SimpleNamespace(has_skipped_workers=True)
        clock.start()
        deciding = asyncio.create_task(ends.should_continue(node, 2))
        await settle()
        held_at = clock()
        await asyncio.sleep(0.05)
        assert clock() == held_at
        evaluations.may_finish.set()
        assert not await deciding

    asyncio.run(main())
    assert [type(message).__name__ for message in sent] == ["HoldClock", "ReleaseClock", "ServerStepEnded"]
    assert sent[1].pause >= 0.05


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
    pictures, told = deferred(accuracy, when="at once")
    ends = AsyncStop(schedule(evaluate_every=2, target_accuracy=0.8), pictures, None)
    assert decide(ends, 2) == (goes_on, ["busy"])
    assert told == [(2, 0.0, 2)]


def test_async_ranks_report_at_the_final_barrier_if_they_hit_the_target():
    met = []

    async def meet(step, is_reached):
        met.append((step, is_reached))

    first = AsyncStop(schedule(evaluate_every=2, target_accuracy=0.8), deferred(0.9, when="at once")[0], meet)
    second = AsyncStop(schedule(evaluate_every=2, target_accuracy=0.8), None, meet)
    assert decide(second, 2) == (True, [])
    assert decide(first, 2) == (False, ["busy", "meeting"])
    second.must_end = True
    assert decide(second, 3) == (False, ["meeting"])
    assert met == [(2, True), (3, False)]


@pytest.mark.parametrize(
    ("step", "when", "seconds"),
    [(2, "at once", 1.0), (2, "afterwards", 0.0), (2, "beside training", 0.0), (6, "at once", 0.0)],
)
def test_only_evaluations_that_hold_up_another_step_count_as_training_time(step, when, seconds):
    node = Node()

    async def evaluate(_snapshot):
        node.now += 1.0
        return [{"test_accuracy": 0.5}]

    async def ignore(*_):
        pass

    stop = AsyncStop(schedule(evaluate_every=2), SnapshotQueue(evaluate, ignore, ignore, when), None)
    asyncio.run(stop.should_continue(node, step))
    assert stop.evaluation_seconds == seconds
