"""The coordinator's side of checkpointing: choose the steps, then collect and write the ranks' states."""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import CheckpointError
from psgdsim.base.io.row_series import BLOCK_ROWS
from psgdsim.base.io.stored_arrays import StoredArray
from psgdsim.base.output.log import logger
from psgdsim.core import run_checkpoints
from psgdsim.core.evaluation_log import EvaluationLog
from psgdsim.core.metrics.base import BestEvaluation
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.trace import RunJournal
from psgdsim.real import last_steps
from psgdsim.real.control.messages import PartKind
from psgdsim.real.control.parcels import ArrayEntry, ReadArrays
from psgdsim.real.coordinator.rows import StepRowStore
from psgdsim.real.coordinator.spool import ArraySpool
from psgdsim.real.net.connection import start_task
from psgdsim.scenario.experiment import Experiment

LEAD_TIME: Final = 2.0
"""How far ahead a checkpoint step is announced to the ranks, at the current training speed [s]."""


class CheckpointCollector:
    """Write a checkpoint once all ranks that share a step barrier have sent their state.

    Args:
        journal: writes the checkpoint.
        rows: the step rows, which the checkpoint refers to.
        evaluations: the evaluation results so far.
        counting: returns the ranks that end the steps together.
        on_saved: called with the step of the oldest checkpoint on disk, if the run has many evaluations.
    """

    def __init__(
        self,
        experiment: Experiment,
        journal: RunJournal | None,
        rows: StepRowStore,
        evaluations: EvaluationLog,
        counting: Callable[[], Sequence[int]],
        on_saved: Callable[[int], None],
    ) -> None:
        self._journal = journal
        self._rows = rows
        self._spool = None if journal is None else ArraySpool(journal.run_folder / run_checkpoints.FOLDER)
        self._evaluations = evaluations
        self._on_saved = on_saved
        self._counting_ranks = counting
        self._is_elastic = experiment.strategy.recovery.elasticity is not None
        self._schedule = experiment.task.schedule
        self._is_lock_step = experiment.strategy.is_lock_step
        self._states_by_step: dict[int, dict[int, Any]] = {}
        self._saved_step = 0
        self._num_saved_evals = 0
        self._asked_at = time.perf_counter()
        self._asked_step = 0
        self._write_tasks: set[asyncio.Task[None]] = set()
        self._lock = asyncio.Lock()

    async def fetch_arrays(
        self, kind: PartKind, entries: Sequence[ArrayEntry], read: ReadArrays
    ) -> dict[str, StoredArray] | None:
        """Fetch the arrays of a rank's offer to disk and return them; None if writing is not possible."""
        if self._spool is None:
            return None
        if self._write_tasks and kind != "last":  # a slow disk slows down the ranks, and does not fill up
            await asyncio.wait(self._write_tasks)
        try:
            return await self._spool.fetch(entries, read)
        except OSError as error:
            logger.info(f"a rank's state cannot be written: {error.strerror or error}; it is not saved")
            return None

    def on_parcel(self, rank: int, kind: PartKind, tree: Any) -> None:
        """Accept a rank's state after a step, the best model so far, or a rank's last steps after an early end."""
        if self._journal is None:
            return
        if kind == "best":
            best, params = tree
            self._write_in_background(self._journal.keep_best, BestEvaluation(*best), params)
        elif kind == "last":
            self._write_in_background(_write_last_steps, self._journal.run_folder, rank, tree)
        else:
            self._rows.link_rows(rank, tree["log"])
            self._states_by_step.setdefault(tree["step"], {})[rank] = tree
            self.save_complete()

    def save_complete(self) -> None:
        """Write the latest checkpoint that lacks no rank, if any; the loss of a worker may complete one, too."""
        step = max(filter(self._is_complete, self._states_by_step), default=None)
        if step is not None and self._journal is not None:
            state = RunState(step, self._states_by_step.pop(step), self._evaluations.rows_until(step))
            self._saved_step = step
            self._num_saved_evals = len(state.evals)
            # A rank that was told too late about an earlier checkpoint step will never send that state.
            self._states_by_step = {later: ranks for later, ranks in self._states_by_step.items() if later > step}
            self._rows.write_index()
            if len(state.evals) > BLOCK_ROWS:
                self._on_saved(min(run_checkpoints.saved_steps(self._journal.run_folder), default=0))
            self._write_in_background(self._journal.save, state)

    def _is_complete(self, step: int) -> bool:
        ranks, expected = self._states_by_step[step], set(self._counting_ranks())
        if self._is_elastic:  # a state begins with the members of its step, and others may have joined since
            expected &= set(next(iter(ranks.values()))["state"][0])
        return expected <= ranks.keys() and not self._awaits_evaluation(step)

    def _awaits_evaluation(self, step: int) -> bool:
        """Whether the evaluation of a step is still queued; without a barrier, the states may arrive first."""
        if self._is_lock_step or not self._schedule.is_evaluation(step):
            return False
        evals = self._evaluations.rows
        if evals and evals[-1]["step"] >= step:
            return False
        if self._schedule.evaluate_seconds is None:
            return True
        evaluated_at = evals[-1]["time"] if evals else 0.0
        ended_at = self._states_by_step[step][self._counting_ranks()[0]]["log"]["rows"][-1]["time"]
        return self._schedule.is_interval_over(evaluated_at, ended_at)

    def _write_in_background(self, write: Callable[..., None], *arguments: Any) -> None:
        """Write in the background, in order: the best model so far must reach the disk before the checkpoint."""

        async def in_turn() -> None:
            async with self._lock:
                await asyncio.to_thread(write, *arguments)

        start_task(in_turn(), self._write_tasks)

    def schedule_checkpoint(self, step: int, now: float) -> int | None:
        """Return the step after which all ranks should send their state, if a checkpoint is due.

        Args:
            step: the last step that the counting rank reported.
            now: a monotonic time [s].
        """
        seconds = self._schedule.checkpoint_seconds
        if seconds is None or now - self._asked_at < seconds:
            return None
        steps_per_second = (step - self._asked_step) / (now - self._asked_at)
        self._asked_at, self._asked_step = now, step
        return step + 2 + math.ceil(LEAD_TIME * steps_per_second)

    async def finish(self) -> None:
        """Wait until all checkpoints are on disk, including evaluations that arrived late."""
        self.save_complete()
        self._states_by_step.clear()
        await asyncio.gather(*self._write_tasks)
        evals = self._evaluations.rows_until(self._saved_step)
        if self._journal is not None and self._saved_step and len(evals) > self._num_saved_evals:
            await asyncio.to_thread(_resave_with_evals, self._journal, self._saved_step, evals)

    async def flush(self) -> None:
        """Wait for the writes that have begun, after a failure."""
        self._states_by_step.clear()
        await asyncio.gather(*self._write_tasks, return_exceptions=True)


def _resave_with_evals(journal: RunJournal, step: int, evals: Sequence[dict[str, Any]]) -> None:
    with contextlib.suppress(CheckpointError):  # the log says why it could not be saved
        state = run_checkpoints.load_lazily(journal.run_folder, step)
        journal.save(state._replace(evals=evals))


def _write_last_steps(folder: Path, rank: int, content: Any) -> None:
    try:
        last_steps.write_rank_file(folder, rank, content)
    except CheckpointError as error:
        logger.info(f"the last steps of rank {rank} are not saved: {error}")
