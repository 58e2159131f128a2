"""Evaluations of a rank that others do not wait for: it keeps snapshots of its models, and trains on."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from psgdsim.base.lazy import jax
from psgdsim.base.types import Params
from psgdsim.core.metrics.base import EvaluationRow
from psgdsim.real.last_steps import total_nbytes
from psgdsim.real.net.connection import cancel_tasks
from psgdsim.scenario.experiment import Experiment

MAX_SNAPSHOTS: Final = 256
MAX_SNAPSHOT_NBYTES: Final = 2**28
"""Beyond this number or size of kept snapshots, the oldest is evaluated while the run continues."""

EvalRows = list[EvaluationRow]
"""The results of an evaluation, one row per model."""

EvaluationTime = Literal["afterwards", "beside training", "at once"]


def evaluation_time(experiment: Experiment, rank: int) -> EvaluationTime:
    """Return when a rank evaluates its snapshots."""
    task = experiment.task
    is_needed_soon = task.schedule.has_target or task.schedule.is_saved
    if is_needed_soon and experiment.strategy.is_lock_step:  # the clocks pause, so waiting costs no time
        return "at once"
    if task.schedule.is_saved and experiment.is_protected:  # it is not timed, and a repeated round would cost epsilon
        return "at once"
    needs_workers = task.measures.needs_replicas or bool(task.dataset.sites)  # sites may be gone afterwards
    if not (is_needed_soon or needs_workers):
        return "afterwards"
    return "beside training" if may_evaluate_while_training(experiment, rank) else "at once"


def may_evaluate_while_training(experiment: Experiment, rank: int) -> bool:
    """Whether another thread may use the model; a PyTorch module computes one thing at a time."""
    return rank >= experiment.world_size or not experiment.task.model.is_opaque


@dataclass(frozen=True)
class ModelSnapshot:
    """The models after a step that has ended at `time` [s]; arrays are immutable, so no copy is needed."""

    step: int
    time: float
    models: Sequence[Params]
    is_last: bool = False


class SnapshotQueue:
    """The snapshots of the first counting rank in an asynchronous run, or of a leading server, evaluated in order.

    Args:
        evaluate: evaluates a snapshot, a row for each model.
        observe: fetches what a snapshot's evaluation needs of other ranks.
        on_result: called with the step, the step's time [s] and the rows of each evaluation.
        when: when to evaluate; it may change from `beside training` to `at once`.
        copies: how many models of the snapshot's size `observe` keeps in memory, the snapshot included.
    """

    def __init__(
        self,
        evaluate: Callable[[ModelSnapshot], Awaitable[EvalRows]],
        observe: Callable[[ModelSnapshot], Awaitable[None]],
        on_result: Callable[[int, float, EvalRows], Awaitable[None]],
        when: EvaluationTime,
        copies: int = 1,
    ) -> None:
        self.when = when
        self._evaluate = evaluate
        self._observe = observe
        self._on_result = on_result
        self._copies = copies
        self._kept: deque[ModelSnapshot] = deque()
        self._unevaluated_steps: deque[int] = deque()
        self._evaluations: deque[asyncio.Task[EvalRows]] = deque()  # those that have begun, until they are taken

    async def submit(self, snapshot: ModelSnapshot) -> None:
        """Take a snapshot; wait only if it is evaluated at once, or evaluations lag further than memory allows."""
        await self._observe(snapshot)
        nbytes = self._copies * total_nbytes(jax.tree.leaves(snapshot.models))
        capacity = max(1, min(MAX_SNAPSHOTS, MAX_SNAPSHOT_NBYTES // max(1, nbytes)))
        self._kept.append(snapshot)
        self._unevaluated_steps.append(snapshot.step)
        if self.when != "afterwards" or len(self._kept) > capacity:
            self._begin_oldest()
        max_lag = {"afterwards": 1, "beside training": capacity, "at once": 0}[self.when]
        if len(self._evaluations) > max_lag:
            await asyncio.wait([self._evaluations[-1 - max_lag]])

    def _begin_oldest(self) -> None:
        snapshot = self._kept.popleft()
        earlier = self.latest_evaluation

        async def in_turn() -> EvalRows:
            if earlier is not None:
                await earlier
            rows = await self._evaluate(snapshot)
            await self._on_result(snapshot.step, snapshot.time, rows)
            self._unevaluated_steps.popleft()
            return [{"step": snapshot.step, **row} for row in rows]

        self._evaluations.append(asyncio.create_task(in_turn()))

    @property
    def first_unevaluated_step(self) -> float:
        """The step of the oldest snapshot that has no result yet; infinite if there is none."""
        return self._unevaluated_steps[0] if self._unevaluated_steps else math.inf

    @property
    def latest_evaluation(self) -> asyncio.Task[EvalRows] | None:
        """The last evaluation that has begun, unless `take_finished` has returned it."""
        return self._evaluations[-1] if self._evaluations else None

    def take_finished(self) -> list[EvalRows]:
        """Return the evaluations that have finished since the last call, with their steps, or raise their error."""
        finished = []
        while self._evaluations and self._evaluations[0].done():
            finished.append(self._evaluations.popleft().result())
        return finished

    async def evaluate_all(self) -> None:
        """Evaluate all snapshots that are left."""
        while self._kept:
            self._begin_oldest()
        if (latest := self.latest_evaluation) is not None:
            await latest

    async def close(self) -> None:
        """Cancel the evaluations that have not finished."""
        await cancel_tasks(*self._evaluations)
