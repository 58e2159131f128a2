"""Stop decisions at the end of a step: synchronous ranks use a barrier, asynchronous ranks decide locally."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from typing import Final, Protocol

from psgdsim.base.lazy import jax
from psgdsim.base.types import Params
from psgdsim.core.metrics.base import EvaluationRow
from psgdsim.core.stop_rules import EvaluationTimer, Schedule
from psgdsim.core.trace import RankLog
from psgdsim.real.control import messages
from psgdsim.real.last_steps import total_nbytes
from psgdsim.real.net.connection import cancel_tasks
from psgdsim.real.worker.deadline import RankDeadline, WaitingNode

MAX_SNAPSHOTS: Final = 256
MAX_SNAPSHOT_NBYTES: Final = 2**28
"""The maximum number and size of snapshots kept until after the run; others are evaluated at once."""

EvalRows = list[EvaluationRow]
"""The results of an evaluation, one row per model."""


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


@dataclass(frozen=True)
class PendingEvalSnapshot:
    """The models after a step, awaiting evaluation; arrays are immutable, so no copy is needed."""

    step: int
    time: float
    models: Sequence[Params]


class DeferredEvaluations:
    """The deferred evaluations of the first counting rank in an asynchronous run, or of a leading server.

    Args:
        evaluate: evaluates the models of a step, a row each.
        observe: called with the step of each snapshot, to fetch what the evaluation needs of other ranks.
        on_result: called with the step, the step's time [s] and the rows of each evaluation.
        is_urgent: whether an evaluation may end the run, has to be in a checkpoint, or needs other ranks' models.
        is_eager: whether other evaluations begin at once, in the background, because other ranks compute them.
    """

    def __init__(
        self,
        evaluate: Callable[[int, Sequence[Params]], Awaitable[EvalRows]],
        observe: Callable[[int], Awaitable[None]],
        on_result: Callable[[int, float, EvalRows], Awaitable[None]],
        *,
        is_urgent: bool,
        is_eager: bool = False,
    ) -> None:
        self._is_eager = is_eager
        self._background: asyncio.Task[None] | None = None
        self._evaluate = evaluate
        self._observe = observe
        self._on_result = on_result
        self._is_urgent = is_urgent
        self._snapshots: list[PendingEvalSnapshot] = []

    async def submit(self, snapshot: PendingEvalSnapshot) -> EvalRows:
        """Defer or immediately evaluate a snapshot; return the evaluation rows, if known."""
        await self._observe(snapshot.step)
        num = len(self._snapshots) + 1
        if (
            not self._is_urgent
            and num <= MAX_SNAPSHOTS
            and num * total_nbytes(jax.tree.leaves(snapshot.models)) <= MAX_SNAPSHOT_NBYTES
        ):
            self._snapshots.append(snapshot)
            if self._is_eager and (self._background is None or self._background.done()):
                await self._await_background()
                self._background = asyncio.create_task(self._evaluate_kept())
            return []
        await self._await_background()
        return await self._evaluate_deferred(snapshot)

    async def _await_background(self) -> None:
        """Wait for the evaluations in the background, and raise their error, if any."""
        background, self._background = self._background, None
        if background is not None:
            await background

    async def _evaluate_deferred(self, snapshot: PendingEvalSnapshot) -> EvalRows:
        rows = await self._evaluate(snapshot.step, snapshot.models)
        await self._on_result(snapshot.step, snapshot.time, rows)
        return rows

    async def evaluate_all(self) -> None:
        """Evaluate the snapshots that are kept."""
        await self._await_background()
        await self._evaluate_kept()

    async def _evaluate_kept(self) -> None:
        while self._snapshots:
            await self._evaluate_deferred(self._snapshots.pop(0))

    async def close(self) -> None:
        """Cancel the evaluations in the background."""
        if self._background is not None:
            await cancel_tasks(self._background)


class AsyncStop:
    """The stop decision of a counting rank in an asynchronous run.

    Args:
        schedule: when the run is evaluated and when it ends.
        deferred: receives the models to evaluate; None if another rank's models are evaluated.
        wait_at_barrier: waits for the other counting ranks at the end, given the step and whether the target is
            reached; None if there are no others.
        ends_at_barrier: whether the last evaluation comes at that barrier, because it needs all ranks' final models.

    Attributes:
        must_end: whether another rank's models have reached the target.
        since_best: `Schedule.since_best` of the run so far.
        evaluation_seconds: how long evaluations have held up the following steps [s].
    """

    def __init__(
        self,
        schedule: Schedule,
        deferred: DeferredEvaluations | None,
        wait_at_barrier: Callable[[int, bool], Awaitable[bool]] | None,
        *,
        ends_at_barrier: bool = False,
    ) -> None:
        self._ends_at_barrier = ends_at_barrier
        self._schedule = schedule
        self._deferred = deferred
        self._wait_at_barrier = wait_at_barrier
        self.must_end = False
        self.evaluation_seconds = 0.0
        self.since_best: list[EvaluationRow] = []
        self._timer = EvaluationTimer(schedule)

    def begin(self, time: float, since_best: list[EvaluationRow]) -> None:
        """Start or resume training at a time [s], with `Schedule.since_best` of the run so far."""
        self._timer = EvaluationTimer(self._schedule, time)
        self.since_best = since_best

    async def is_last(self, node: SteppingNode, step: int) -> bool:
        """Return whether the time limit ends the run at this step."""
        return self._schedule.is_end(step, node.now, None)

    async def should_continue(self, node: SteppingNode, step: int) -> bool:
        """Return whether the rank continues after a step."""
        schedule = self._schedule
        # The time in the step's row decides, so that the last row of a run that `max_time` ended has reached it.
        now = node.step_time
        score = None
        is_end = self.must_end or schedule.is_end(step, now, None)
        is_due = not self._ends_at_barrier if is_end else self._timer.is_due(step, now)
        if self._deferred is not None and is_due:
            start = node.now
            with node.busy():
                rows = await self._deferred.submit(PendingEvalSnapshot(step, now, node.models))
            new = [{"step": step, **row} for row in rows]
            self.since_best = schedule.since_best([*self.since_best, *new])
            score = schedule.score(rows, self.since_best)
            if rows and not (is_end or schedule.is_reached(score)):
                self.evaluation_seconds += node.now - start
        is_reached = schedule.is_reached(score)
        if not (is_end or is_reached):
            return True
        if self._wait_at_barrier is not None:
            with node.at_barrier():
                await self._wait_at_barrier(step, is_reached)
        return False


class ServerBarrier:
    """The step barrier of a server in lock step, which decides alone once it leads; see `Experiment.may_server_lead`.

    Args:
        schedule: when the run is evaluated and when it ends.
        barrier: the barrier of all ranks.
        deferred: receives the models to evaluate.
        send: sends a message to the coordinator.
    """

    def __init__(
        self,
        schedule: Schedule,
        barrier: SyncBarrier,
        deferred: DeferredEvaluations,
        send: Callable[[messages.ControlMessage], Awaitable[None]],
    ) -> None:
        self._schedule = schedule
        self._barrier = barrier
        self._send = send
        self._is_lead_known = False  # to the coordinator
        # All ranks must agree on the step with which `max_time` ends the run, so the barrier names it.
        self._local_stop = AsyncStop(replace(schedule, max_time=None), deferred, None)

    @property
    def evaluation_seconds(self) -> float:
        """See `AsyncStop`."""
        return self._local_stop.evaluation_seconds

    def begin(self, time: float, since_best: list[EvaluationRow]) -> None:
        """Start or resume training; see `AsyncStop.begin`."""
        self._local_stop.begin(time, since_best)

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
