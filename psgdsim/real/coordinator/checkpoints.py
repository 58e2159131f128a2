"""The coordinator's part of a checkpoint: it chooses the steps, collects the ranks' states and writes them."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from psgdsim.base.log import logger
from psgdsim.core import run_checkpoints
from psgdsim.core.metrics.base import Best
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.trace import Journal
from psgdsim.real import last_steps
from psgdsim.scenario.experiment import Experiment

NOTICE: Final = 2.0
"""How far ahead ranks are told of a checkpoint step, at their current speed [s]."""


class Saver:
    """Write a checkpoint once all ranks that share a step barrier have sent their state.

    Args:
        journal: writes the checkpoint.
        evals: returns the rows of all evaluations until now.
        counting: returns the ranks that end the steps together.
    """

    def __init__(
        self,
        experiment: Experiment,
        journal: Journal | None,
        evals: Callable[[], list[dict[str, Any]]],
        counting: Callable[[], Sequence[int]],
    ) -> None:
        self._journal, self._evals = journal, evals
        self._counting, self._is_elastic = counting, experiment.strategy.recovery.elasticity is not None
        self._schedule, self._is_lock_step = experiment.task.schedule, experiment.strategy.is_lock_step
        self._arrived: dict[int, dict[int, Any]] = {}
        self._last: RunState | None = None
        self._seconds = experiment.task.schedule.checkpoint_seconds
        self._asked_at, self._asked_step = time.monotonic(), 0
        self._saving: set[asyncio.Task[None]] = set()
        self._lock = asyncio.Lock()

    def take(self, rank: int, data: bytes) -> None:
        """Accept a rank's state after a step.

        Raises:
            CheckpointError: the data is corrupt.
        """
        kept = run_checkpoints.loads(f"rank {rank}", data)
        self._arrived.setdefault(kept["step"], {})[rank] = kept
        self.save_complete()

    def save_complete(self) -> None:
        """Write the latest checkpoint that lacks no rank, if any; the loss of a worker may complete one, too."""
        step = max(filter(self._is_complete, self._arrived), default=None)
        if step is not None and self._journal is not None:
            self._last = RunState(step, self._arrived.pop(step), self._evals_until(step))
            # A rank that was told too late about an earlier checkpoint step will never send that state.
            self._arrived = {later: ranks for later, ranks in self._arrived.items() if later > step}
            self._start(self._journal.save, self._last)

    def _is_complete(self, step: int) -> bool:
        ranks, expected = self._arrived[step], set(self._counting())
        if self._is_elastic:  # a state begins with the members of its step, and others may have joined since
            expected &= set(next(iter(ranks.values()))["state"][0])
        return expected <= ranks.keys() and not self._awaits_evaluation(step)

    def _awaits_evaluation(self, step: int) -> bool:
        """Whether the evaluation of a step is still queued; without a barrier, the states may overtake it."""
        if self._is_lock_step or not self._schedule.is_evaluation(step):
            return False
        evals = self._evals()
        if any(row["step"] >= step for row in evals):
            return False
        if self._schedule.evaluate_seconds is None:
            return True
        evaluated_at = max((row["time"] for row in evals), default=0.0)
        ended_at = self._arrived[step][self._counting()[0]]["log"]["rows"][-1]["time"]
        return self._schedule.is_interval_over(evaluated_at, ended_at)

    def take_best(self, data: bytes) -> None:
        """Accept the best model that the first counting rank has evaluated.

        Raises:
            CheckpointError: the data is corrupt.
        """
        best, params = run_checkpoints.loads("the best model", data)
        if self._journal is not None:
            self._start(self._journal.keep_best, Best(*best), params)

    def take_last(self, rank: int, data: bytes) -> None:
        """Write a rank's last steps in its place, when the run ends early."""
        if self._journal is not None:
            self._start(_write_last, self._journal.run_folder, rank, data)

    def _start(self, write: Callable[..., None], *arguments: Any) -> None:
        """Write in the background, in order: a checkpoint must not be on disk before the best model of its steps."""

        async def in_turn() -> None:
            async with self._lock:
                await asyncio.to_thread(write, *arguments)

        task = asyncio.create_task(in_turn())
        self._saving.add(task)
        task.add_done_callback(self._saving.discard)

    def _evals_until(self, step: int) -> list[dict[str, Any]]:
        return [row for row in self._evals() if row["step"] <= step]

    def ask(self, step: int, now: float) -> int | None:
        """Return the step after which all ranks should send their state, if a checkpoint is due.

        Args:
            step: the last step that the counting rank reported.
            now: a monotonic time [s].
        """
        seconds = self._seconds
        if seconds is None or now - self._asked_at < seconds:
            return None
        pace = (step - self._asked_step) / (now - self._asked_at)
        self._asked_at, self._asked_step = now, step
        return step + 2 + math.ceil(NOTICE * pace)

    async def finish(self) -> None:
        """Wait until all checkpoints are on disk, including evaluations that arrived late."""
        self.save_complete()
        await asyncio.gather(*self._saving)
        if self._last is None or self._journal is None:
            return
        evals = self._evals_until(self._last.step)
        if len(evals) > len(self._last.evals):
            await asyncio.to_thread(self._journal.save, self._last._replace(evals=evals))

    async def flush(self) -> None:
        """Wait for the writes that have begun, after a failure."""
        await asyncio.gather(*self._saving, return_exceptions=True)


def _write_last(folder: Path, rank: int, data: bytes) -> None:
    try:
        last_steps.write(folder, rank, data)
    except OSError as error:
        logger.info(f"{folder}: cannot write the last steps of rank {rank}: {error.strerror}")
