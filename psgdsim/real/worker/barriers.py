"""Stop decisions at the end of a step: synchronous ranks use a barrier, asynchronous ranks decide locally."""

from __future__ import annotations

import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import replace
from typing import Protocol

from psgdsim.base.types import Params
from psgdsim.core.metrics.base import EvaluationRow
from psgdsim.core.stop_rules import EvaluationTimer, Schedule
from psgdsim.core.trace import RankLog
from psgdsim.real.clock import TrainingClock
from psgdsim.real.control import messages
from psgdsim.real.worker.deadline import RankDeadline, WaitingNode
from psgdsim.real.worker.snapshots import ModelSnapshot, SnapshotQueue


class SteppingNode(WaitingNode, Protocol):
    """A node that has ended a step, at `step_time` [s] and with `models`; see `RealNode`."""

    log: RankLog
    step_time: float
    models: Sequence[Params]

    def busy(self) -> AbstractContextManager[None]:
        """Mark the rank as busy, not blocked on a peer, for the duration of a block."""


class SyncBarrier:
    """The step barrier of a synchronous strategy.

    Args:
        schedule: says which steps have a barrier and when the run ends.
        wait_at_barrier: waits at the barrier after a step; returns whether to continue.
        deadline: names the step with which `max_time` ends the run; None if `max_time` does not end the run.
    """

    def __init__(
        self,
        schedule: Schedule,
        wait_at_barrier: Callable[[int], Awaitable[bool]],
        deadline: RankDeadline | None = None,
    ) -> None:
        self._schedule = schedule
        self._wait_at_barrier = wait_at_barrier
        self._deadline = deadline

    async def is_last(self, node: SteppingNode, step: int) -> bool:
        """Return whether the run ends with a step."""
        if self._deadline is None:
            return step >= self._schedule.last_step
        return await self._deadline.is_last(node, self._schedule, step)

    async def should_continue(self, node: SteppingNode, step: int) -> bool:
        """Return whether the rank continues after a step."""
        is_last = await self.is_last(node, step)
        if not is_last and not self._schedule.is_evaluation(step):
            return True
        with node.at_barrier():
            return await self._wait_at_barrier(step)


class AsyncStop:
    """The stop decision of a counting rank in an asynchronous run.

    An evaluation beside training finds a target some steps after its snapshot. From then on the rank waits for its
    evaluations, so that the run ends with a model that meets the target too.

    Args:
        schedule: when the run is evaluated and when it ends.
        snapshots: receives the models to evaluate; None if another rank's models are evaluated.
        wait_at_barrier: waits for the other counting ranks at the end, given the step and whether the target is
            reached; None if there are no others.
        ends_at_barrier: whether the last evaluation comes at that barrier, because it needs all ranks' final models.
        pause: returns a context that the clocks do not count, for evaluations at once.

    Attributes:
        must_end: whether another rank's models have reached the target.
        since_best: `Schedule.since_best` of the run so far.
        evaluation_seconds: how long evaluations have held up the following steps [s].
    """

    def __init__(
        self,
        schedule: Schedule,
        snapshots: SnapshotQueue | None,
        wait_at_barrier: Callable[[int, bool], Awaitable[bool]] | None,
        *,
        ends_at_barrier: bool = False,
        pause: Callable[[], AbstractAsyncContextManager[None]] = contextlib.nullcontext,
    ) -> None:
        self._ends_at_barrier = ends_at_barrier
        self._schedule = schedule
        self._snapshots = snapshots
        self._pause = pause
        self._must_confirm = False  # whether an earlier snapshot has just been found to meet the target
        self._wait_at_barrier = wait_at_barrier
        self.must_end = False
        self.evaluation_seconds = 0.0
        self.since_best: list[EvaluationRow] = []
        self._timer = EvaluationTimer(schedule)

    def begin(self, start: float, since_best: list[EvaluationRow]) -> None:
        """Start or resume training at a time [s], with `Schedule.since_best` of the run so far."""
        self._timer = EvaluationTimer(self._schedule, start)
        self.since_best = since_best

    async def is_last(self, node: SteppingNode, step: int) -> bool:
        """Return whether the time limit ends the run at this step."""
        return self._schedule.is_end(step, node.now, None)

    async def should_continue(self, node: SteppingNode, step: int) -> bool:
        """Return whether the rank continues after a step."""
        # The time in the step's row decides, so that the last row of a run that `max_time` ended has reached it.
        now = node.step_time
        is_reached = self._take_results(step)
        is_end = is_reached or self.must_end or self._schedule.is_end(step, now, None)
        if is_end:
            is_due = is_reached or not self._ends_at_barrier
        else:
            is_due = self._timer.is_due(step, now) or self._must_confirm
        if is_due:
            seconds = await self._submit(node, ModelSnapshot(step, now, node.models, is_last=is_end))
            is_reached |= self._take_results(step)
            self._must_confirm = False
            if not (is_end or is_reached):
                self.evaluation_seconds += seconds
        if not (is_end or is_reached):
            return True
        if self._wait_at_barrier is not None:
            with node.at_barrier():
                await self._wait_at_barrier(step, is_reached)
        return False

    async def _submit(self, node: SteppingNode, snapshot: ModelSnapshot) -> float:
        """Hand over a snapshot, and return the training time that this takes [s]."""
        if self._snapshots is None:
            return 0.0
        start = node.now
        with node.busy():
            async with self._pause() if self._snapshots.when == "at once" else contextlib.nullcontext():
                await self._snapshots.submit(snapshot)
        return node.now - start

    def _take_results(self, step: int) -> bool:
        """Take in the evaluations that have finished; return whether they end the run with this step."""
        schedule, snapshots = self._schedule, self._snapshots
        if snapshots is None:
            return False
        for rows in snapshots.take_finished():
            self.since_best = schedule.since_best([*self.since_best, *rows])
            score = schedule.score(rows, self.since_best)
            if not schedule.is_reached(score):
                continue
            if score == "stalled" or rows[0]["step"] == step:
                return True
            snapshots.when = "at once"
            self._must_confirm = True
        return False


class ServerBarrier:
    """The step barrier of a server in lock step, which decides alone once it leads; see `Experiment.may_server_lead`.

    Args:
        schedule: when the run is evaluated and when it ends.
        barrier: the barrier of all ranks.
        snapshots: receives the models to evaluate.
        clock: this rank's clock.
        send: sends a message to the coordinator.
    """

    def __init__(
        self,
        schedule: Schedule,
        barrier: SyncBarrier,
        snapshots: SnapshotQueue,
        clock: TrainingClock,
        send: Callable[[messages.ControlMessage], Awaitable[None]],
    ) -> None:
        self._schedule = schedule
        self._barrier = barrier
        self._clock = clock
        self._send = send
        self._is_lead_known = False  # to the coordinator
        # All ranks must agree on the step with which `max_time` ends the run, so the barrier names it.
        self._local_stop = AsyncStop(replace(schedule, max_time=None), snapshots, None, pause=self._pause_clocks)

    @contextlib.asynccontextmanager
    async def _pause_clocks(self) -> AsyncIterator[None]:
        """Pause all clocks during an evaluation, while the workers wait for the next model."""
        since = time.perf_counter()
        self._clock.hold()
        await self._send(messages.HoldClock())
        yield
        pause = time.perf_counter() - since
        self._clock.release(pause)
        await self._send(messages.ReleaseClock(pause))

    @property
    def evaluation_seconds(self) -> float:
        """See `AsyncStop`."""
        return self._local_stop.evaluation_seconds

    def begin(self, start: float, since_best: list[EvaluationRow]) -> None:
        """Start or resume training; see `AsyncStop.begin`."""
        self._local_stop.begin(start, since_best)

    async def is_last(self, node: SteppingNode, step: int) -> bool:
        """Return whether the run ends with a step."""
        return await self._barrier.is_last(node, step)

    async def should_continue(self, node: SteppingNode, step: int) -> bool:
        """Return whether the server continues after a step."""
        if not node.log.has_skipped_workers:
            return await self._barrier.should_continue(node, step)
        self._local_stop.must_end = await self.is_last(node, step)
        continues = await self._local_stop.should_continue(node, step)
        if not continues or not self._is_lead_known or self._schedule.is_evaluation(step):
            self._is_lead_known = True
            await self._send(messages.ServerStepEnded(step, continues))
        return continues


StopDecider = SyncBarrier | AsyncStop | ServerBarrier
