"""The partial results of an active run: `live/` in the run folder.

Steps, evaluations and log lines are appended to separate files, and `status.json` holds the progress, so the process
can be killed at any time. Writing takes at most 1 % of the run's time. If writing every step would take longer, only
every second, fourth, ... step is written.
"""

from __future__ import annotations

import errno
import json
import os
import shutil
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from time import monotonic
from typing import Any, Final

from psgdsim.base.errors import CheckpointError
from psgdsim.base.io.model_metadata import ModelMetadata, is_protected
from psgdsim.base.io.row_file import HeldRowFile
from psgdsim.base.output.log import logger
from psgdsim.base.system.files import remove
from psgdsim.base.system.pid import describe_process
from psgdsim.base.types import Params
from psgdsim.core import run_checkpoints
from psgdsim.core.columns import STEP_COLUMNS
from psgdsim.core.metrics.base import BestEvaluation
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.trace import PartialResults
from psgdsim.runs.results.append import AppendOnlyFile, AppendOnlyTable, StatusFile
from psgdsim.runs.results.best import BestModelWriter
from psgdsim.runs.results.private import RoundLedger, public_entries, without_times
from psgdsim.runs.results.summary import (
    EVAL_COLUMNS,
    WORKER_COLUMNS,
    eval_rows,
    final_metrics,
    replace_nonfinite,
    worker_rows,
)
from psgdsim.runs.results.time_left import TimeLeftEstimator

WRITE_TIME_SHARE: Final = 0.005
"""The fraction of a run's time budgeted for writing: half of the 1 % limit, as a write may be slower than planned."""

WRITE_INTERVAL: Final = 1.0
"""The minimum interval between two writes [s]."""

INITIAL_BUDGET: Final = 0.002
"""The initial time budget for writing, which even the shortest run gets [s]."""

ROW_SECONDS: Final = 5e-5
"""The initial estimate of the time to write one step's row [s]."""

MAX_DENSE_STEPS: Final = 20_000
"""Beyond this step, each doubling of the steps halves the share that is written, so the table stays quick to read."""

MAX_EVALS_PER_WRITE: Final = 10_000
"""The maximum number of evaluation rows per write; a long resumed run catches up between heartbeats."""


class LiveResultsWriter:
    """Writes `live/` during a run, and forwards messages to the user.

    Args:
        folder: the run folder.
        facts: the entries of `summary.json` that are known at the start; `wall_s` covers earlier commands.
        stage: called with the name of each stage.
        num_checkpoints: the number of checkpoints to keep.

    Attributes:
        on_status: called with the content of `status.json` whenever there are new results.
        extra_status: returns further entries of `status.json`.
        protected_steps: steps whose checkpoints are never removed and do not count towards `num_checkpoints`.
        best: the best model that has been saved.
        row_file: the file of rows that checkpoints refer to.
        lines: all log lines so far.
        ledger: the rounds of a real private run; None in any other run.
        seconds: the time spent writing [s].
    """

    def __init__(
        self,
        folder: Path,
        facts: Mapping[str, Any],
        stage: Callable[[str], None] | None = None,
        num_checkpoints: int = 1,
    ) -> None:
        self.on_status: Callable[[Mapping[str, Any]], None] = lambda _: None
        self.extra_status: Callable[[], Mapping[str, Any]] = dict
        self.protected_steps: set[int] = set()
        self.meaning = ModelMetadata()
        self.best = BestModelWriter(folder)
        self.lines: list[str] = []
        self.ledger = RoundLedger(folder) if is_protected(facts) else None
        self.seconds = 0.0
        state = {
            "machine": socket.gethostname(),
            "process": describe_process(),
            "steps": 0,
            "time_s": 0.0,
            "bytes": {"total": 0},
            "final": final_metrics([]),
        }
        self.run_folder = folder
        self.scratch_folder = folder / "live"
        self._entries = {"status": "running", **facts, **state}
        self._on_stage, self._num_checkpoints = stage, num_checkpoints
        self._start_time = monotonic()
        self._next_write = self._start_time + WRITE_INTERVAL
        self._row_seconds, self._num_rows = 100 * ROW_SECONDS, 100
        self._num_evals = 0
        self._time_left = TimeLeftEstimator()
        self.row_file = HeldRowFile(run_checkpoints.row_file(folder).path)
        self._has_warned = False
        self._has_restarted = False
        self.scratch_folder.mkdir()
        self._files: dict[str, AppendOnlyFile] = {"log.txt": AppendOnlyFile(self.scratch_folder / "log.txt")}
        self._steps, self._evals = self._new_tables()
        self._status_file = StatusFile(self.scratch_folder / "status.json", self._status_text())

    def _new_tables(self) -> tuple[AppendOnlyTable, AppendOnlyTable]:
        columns = {"steps.csv": STEP_COLUMNS, "evals.csv": EVAL_COLUMNS}
        steps, evals = (AppendOnlyTable(self.scratch_folder / name, names) for name, names in columns.items())
        self._files |= {"steps.csv": steps, "evals.csv": evals}
        return steps, evals

    # --- during the run ---------------------------------------------------------------------------------------

    @property
    def _budget_left(self) -> float:
        """The remaining time budget for writing [s]."""
        return INITIAL_BUDGET + WRITE_TIME_SHARE * (monotonic() - self._start_time) - self.seconds

    @contextmanager
    def _timed_write(self) -> Iterator[None]:
        """Count the duration of a block as time spent writing."""
        begin = monotonic()
        yield
        self.seconds += monotonic() - begin

    def add_line(self, line: str) -> None:
        """Log a line; flush it immediately unless the time budget is used up."""
        if self.ledger is not None:  # a message may quote samples
            return
        self.lines.append(line)
        with self._timed_write():
            file = self._files["log.txt"]
            file.add(f"{line}\n")
            if self._budget_left > 0:
                file.flush()

    def enter_stage(self, stage: str, steps: int | None = None) -> None:
        """Report the run's current stage, and the steps of a stage that has no other findings."""
        if steps is None:
            self._time_left = TimeLeftEstimator()
            self._entries["left_s"] = None
        else:
            self._update_progress({"steps": steps})
        self._entries["stage"] = stage
        self._write_status()
        self._warn_if_unwritten()
        if self._on_stage is not None:
            self._on_stage(stage)

    def _update_progress(self, progress: Mapping[str, Any]) -> None:
        self._entries |= progress
        self._entries["left_s"] = self._time_left.update(self._entries, monotonic())

    @property
    def is_due(self) -> bool:
        """Whether the next write is due."""
        return monotonic() >= self._next_write

    def write(self, findings: PartialResults) -> None:
        """Write the results that are new since the last call."""
        evals, num_rows = findings.evals(), findings.num_rows()  # may compute, which does not count as writing
        with self._timed_write():
            state = findings.state()
            self.count_rounds(max(state["steps"], evals[-1]["step"] if evals else 0))
            new = evals[self._num_evals : self._num_evals + MAX_EVALS_PER_WRITE]
            self._write_evals(new if self.ledger is None else without_times(new))
            self._num_evals = min(len(evals), self._num_evals + len(new))
            self._write_steps(findings, num_rows)
            for file in self._files.values():
                file.flush()
            self._update_progress(state)
            if evals:
                self._entries["final"] = final_metrics(evals)
            self._write_status()
        self._warn_if_unwritten()
        self.on_status(self._entries)
        self._next_write = monotonic() + WRITE_INTERVAL

    def count_rounds(self, step: int) -> None:
        """Let a real private run count its rounds up to a step, before anything of that step is saved."""
        if self.ledger is not None:
            self.ledger.count(step)

    def _write_evals(self, evals: Sequence[dict[str, Any]]) -> None:
        self._evals.add_rows(list(eval_rows(evals)))
        if rows := list(worker_rows(evals, self.meaning.client_names if evals else ())):
            table = self._files.get("worker_evals.csv")
            if not isinstance(table, AppendOnlyTable):
                table = AppendOnlyTable(self.scratch_folder / "worker_evals.csv", WORKER_COLUMNS)
                self._files["worker_evals.csv"] = table
            table.add_rows(rows)

    def _write_steps(self, findings: PartialResults, num: int) -> None:
        """Write the rows of as many steps as the time budget allows."""
        affordable = self._budget_left * self._num_rows / self._row_seconds
        if affordable < 1 or self.ledger is not None:
            return
        begin, every = monotonic(), 1
        while num > every * affordable or self._entries["steps"] > every * MAX_DENSE_STEPS:
            every *= 2
        rows = list(findings.rows(every))
        self._steps.add_rows(rows)
        self._num_rows += len(rows)
        self._row_seconds += monotonic() - begin
        if rows:
            self._entries["rows_of_every"] = max(every, self._entries.get("rows_of_every", 1))

    def save(self, state: RunState) -> None:
        """Save a checkpoint; if that fails, warn and continue."""
        self.count_rounds(state.step)
        if self.ledger is not None:  # its clock starts again at 0 if it is resumed
            state = state._replace(evals=without_times(state.evals, 0.0))
        try:
            run_checkpoints.save(self.run_folder, state, self._num_checkpoints, self.protected_steps, self.row_file)
            self.protected_steps.discard(state.step)
            if self._has_restarted:  # or `resume` would prefer a checkpoint of the abandoned attempt
                run_checkpoints.remove_after(self.run_folder, state.step, self.protected_steps)
        except CheckpointError as error:
            logger.info(f"{error}; the run continues")

    def keep_best(self, best: BestEvaluation, params: Params) -> None:
        """Save a model if it is the best one so far."""
        self.count_rounds(best.step)
        self.best.save_if_better(best, params)

    def discard_results(self) -> None:
        """Discard all steps and evaluations because the run restarts from the beginning."""
        self._has_restarted = True
        self.best.discard()
        self.rewind()

    def rewind(self) -> None:
        """Empty the tables, because a restarted run reports all steps and evaluations again."""
        self._num_evals = 0
        for name in ("steps.csv", "evals.csv", "worker_evals.csv"):
            self.release(name)
        self._steps, self._evals = self._new_tables()

    def _status_text(self) -> str:
        wall = self._entries.get("wall_s", 0.0) + monotonic() - self._start_time
        status = {**self._entries, **self.extra_status(), "wall_s": wall}
        return json.dumps(replace_nonfinite(status if self.ledger is None else public_entries(status)), indent=2) + "\n"

    def _write_status(self) -> None:
        self._status_file.write(self._status_text())

    def _warn_if_unwritten(self) -> None:
        error = next((file.error for file in self._files.values() if file.error), None)
        if error is None or self._has_warned:
            return
        self._has_warned = True
        reason = f"cannot write live results: {os.strerror(error)}"
        reason = "no disk space for live results" if error == errno.ENOSPC else reason
        logger.info(f"{self.run_folder}: {reason}; the run continues")

    # --- the end of the run -----------------------------------------------------------------------------------

    def release(self, name: str) -> None:
        """Remove a live file that is no longer needed."""
        if name in self._files:
            file = self._files.pop(name)
            file.close()
            remove(file.path)

    def end(self) -> None:
        """Close the remaining files, and remove `live/` if the final results supersede every live file."""
        for file in self._files.values():
            file.flush()
            file.close()
        self.row_file.close()
        run_checkpoints.remove_unused_rows(self.run_folder)
        has_summary = (self.run_folder / "summary.json").exists()
        if not has_summary:
            self._entries["status"] = "failed"
            self._write_status()
        self._status_file.close()
        if has_summary and not self._files:
            shutil.rmtree(self.scratch_folder, ignore_errors=True)  # without the lock, `resume` may be removing it too

    def discard(self) -> None:
        """Remove `live/` because the run never started."""
        self.end()
        self.best.discard()
        shutil.rmtree(self.scratch_folder)
