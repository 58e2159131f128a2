"""Restart a real run from the last checkpoint after a loss of workers."""

from __future__ import annotations

import contextlib
import json
import math
import shutil
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.errors import CheckpointError, ScenarioError, format_count
from psgdsim.base.io.row_series import chain_rows
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.log import logger
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.system import shell
from psgdsim.core import run_checkpoints
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.trace import Outcome, RestartRecord
from psgdsim.core.views.downtimes import DowntimeLog
from psgdsim.core.views.history import ViewHistory
from psgdsim.runs.migrate.checkpoints import upgrade_ranks
from psgdsim.runs.results import worker_totals, write_text
from psgdsim.runs.results.live import LiveResultsWriter
from psgdsim.runs.results.private import drop_measurements, privacy_entries, public_entries, without_times
from psgdsim.runs.results.totals import STATUS_KEY, RunTotals
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.stored import scenario_data

if TYPE_CHECKING:
    from psgdsim.real.coordinator.restarts import RestartTracker

INTERRUPTIONS_FILE: Final = Path(run_checkpoints.FOLDER, "resumed.json")
"""The file in which a real run records the work lost to each interruption; a simulation loses nothing."""

LATE_RESTART_WARNING: Final = Diagnostic(
    "out-of-time",
    "max_time has passed while the run waited for workers; it has made one more step, and its time includes that wait",
)

_SPENT_BUDGET: Final = "the run cannot continue, because the rounds after its checkpoint have spent its epsilon"


class RestartLoop:
    """The attempts of a real run within one command.

    Args:
        experiment: the experiment, with the checkpoint of a resumed run.
        live: the run's live results.
        losses: the work lost to earlier interruptions.
        totals: the totals of earlier commands.
    """

    def __init__(
        self, experiment: Experiment, live: LiveResultsWriter, losses: Sequence[Any], totals: RunTotals
    ) -> None:
        self._experiment = experiment
        self._live = live
        self._folder = live.run_folder
        self._interruptions = list(losses)
        self._restarts = list(totals.restarts)
        self._control_nbytes = totals.control_nbytes
        self._views = totals.views
        self._downtimes = DowntimeLog(totals.downtimes)

    def run(self, attempt: Callable[[Experiment, RestartTracker], Outcome], port: int | None = None) -> Outcome:
        """Return the outcome of the last attempt that has trained, with the error of the very last.

        Args:
            attempt: runs one attempt.
            port: where workers that were started by hand have joined before the run, if they have.
        """
        from psgdsim.real import last_steps
        from psgdsim.real.coordinator.restarts import RestartTracker

        folder = self._folder
        if not self._pay_for_lost_rounds():
            raise ScenarioError(f"{folder}: {_SPENT_BUDGET}")
        restarts = RestartTracker(self._experiment, lambda: bool(run_checkpoints.saved_steps(folder)))
        restarts.history = self._earlier_history()
        restarts.downtimes, restarts.port = self._downtimes, port
        self._live.extra_status = partial(self._status_entry, restarts)
        outcome = self._add_earlier_totals(attempt(self._experiment, restarts))
        while restarts.is_due:
            self._roll_back(outcome, restarts)
            if not self._pay_for_lost_rounds():
                logger.info(_SPENT_BUDGET)
                break
            restarts.is_due, restarts.has_trained = False, True
            last = attempt(self._experiment, restarts)
            outcome = self._add_earlier_totals(last) if restarts.has_trained else replace(outcome, error=last.error)
        if outcome.error is None:
            if self._has_restarted_late:
                outcome.warnings.append(LATE_RESTART_WARNING)
            for path in last_steps.rank_files(folder):
                path.unlink()
        elif outcome.membership is not None:  # the workers that have left took their evaluations with them
            self._gather_last_steps(outcome)
            if saved := run_checkpoints.saved_steps(folder):
                logger.info(f"step {saved[-1]} is saved; {resume_command(folder)} continues the run")
        return outcome

    def _pay_for_lost_rounds(self) -> bool:
        """Charge a private run for the rounds that the next attempt repeats; return whether any budget is left."""
        ledger, saved = self._live.ledger, self._experiment.resumed
        if ledger is None:
            return True
        saved_step = 0 if saved is None else saved.step
        self._experiment = self._experiment.in_real_mode(ledger.begin_attempt(saved_step))
        if num := self._experiment.repeated_rounds:
            logger.info(f"privacy: epsilon and the budget also count {format_count(num, 'round')} after the checkpoint")
        return self._experiment.task.schedule.last_step > saved_step

    @property
    def _has_restarted_late(self) -> bool:
        """Whether training has resumed only after `max_time`."""
        limit = self._experiment.task.schedule.max_time
        return limit is not None and any(restart.time + restart.wait_s >= limit for restart in self._restarts)

    def with_spent_budget(self, experiment: Experiment) -> Experiment:
        """Return an experiment that ends where the last attempt had to; repeated rounds shorten a private run."""
        num = self._experiment.repeated_rounds
        return experiment.in_real_mode(num) if num else experiment

    def complete_summary(self, summary: dict[str, Any], outcome: Outcome) -> dict[str, Any]:
        """Add the interruptions to a summary; a private run counts their rounds, and drops its measurements."""
        summary = summary | self.summary()
        if (ledger := self._live.ledger) is None:
            return summary
        drop_measurements(outcome)
        steps = summary["steps"]
        return public_entries(summary | privacy_entries(self._experiment, steps, ledger.num_rounds - steps))

    def summary(self) -> dict[str, Any]:
        """Return the summary's entries about interruptions, if there were any."""
        entries: dict[str, Any] = {}
        if self._interruptions:
            entries = {
                "resumed": self._interruptions,
                "lost_steps": sum(loss["lost_steps"] for loss in self._interruptions),
            }
        if self._restarts:
            entries["restarts"] = [restart._asdict() for restart in self._restarts]
        return entries

    def _earlier_history(self) -> ViewHistory | None:
        """Return the views up to the checkpoint of an elastic run that is resumed."""
        experiment, saved = self._experiment, self._experiment.resumed
        if saved is None or experiment.strategy.recovery.elasticity is None:
            return None
        return ViewHistory.resumed(experiment.world_size, saved.step, self._views, sorted(saved.ranks))

    def _status_entry(self, restarts: RestartTracker) -> dict[str, Any]:
        views = () if restarts.history is None else restarts.history.changes
        totals = RunTotals(
            control_nbytes=self._control_nbytes, restarts=self._restarts, views=views, downtimes=list(self._downtimes)
        )
        return {STATUS_KEY: totals.status_entry()}

    def _gather_last_steps(self, outcome: Outcome) -> tuple[RunState | None, int]:
        from psgdsim.real import last_steps

        if not last_steps.rank_files(self._folder):
            return None, 0
        evals = outcome.evals if self._live.ledger is None else without_times(outcome.evals, 0.0)
        try:
            return last_steps.merge_into_checkpoint(self._folder, last_checkpoint(self._folder), evals)
        except CheckpointError as error:
            logger.info(f"{error}; the ranks' files are kept")
            return None, 0

    def _roll_back(self, outcome: Outcome, restarts: RestartTracker) -> None:
        """Prepare the next attempt."""
        experiment, (state, reached) = self._experiment, self._gather_last_steps(outcome)
        state = state or last_checkpoint(self._folder)
        while state is not None and is_final_checkpoint(state, experiment, is_real=True):
            state = last_checkpoint(self._folder, before=state.step)
        loss = describe_interruption(
            "failed", state, max(reached, experiment.num_steps(outcome.rows)), experiment.num_ranks
        )
        where = "from the beginning" if state is None else f"after step {state.step}"
        is_counted = restarts.num_left < experiment.scenario.real.restarts
        remaining = f"; restarts left: {restarts.num_left}" if is_counted else ""
        logger.info(f"{outcome.error}\nthe run restarts {where}{remaining}")
        self._experiment = replace(experiment, resumed=state)
        restarts.on_training = partial(self._record_restart, loss, restarts)

    def _record_restart(self, loss: dict[str, Any], restarts: RestartTracker, now: float) -> None:
        """Record a restart when training resumes."""
        from psgdsim.real.record_format import FOLDER

        assert restarts.last_failure is not None
        lost_at, state = restarts.last_failure.time, self._experiment.resumed
        since = max(
            [0.0 if state is None else state.time, *(restart.time + restart.wait_s for restart in self._restarts)]
        )
        self._restarts.append(
            RestartRecord(lost_at, loss["after_step"], loss["lost_steps"], max(0.0, lost_at - since), now - lost_at)
        )
        self._interruptions.append(loss)
        if restarts.history is not None:
            restarts.history.rewind(loss["after_step"], lost_at)
        write_interruptions(self._folder, self._interruptions)
        self._live.rewind()
        shutil.rmtree(self._folder / FOLDER, ignore_errors=True)  # a record is that of one attempt

    def _add_earlier_totals(self, outcome: Outcome) -> Outcome:
        """Add the counters of earlier attempts to an outcome, unless the ranks have restored those counters."""
        saved = self._experiment.resumed
        self._live.count_rounds(
            max(self._experiment.num_steps(outcome.rows), outcome.evals[-1]["step"] if outcome.evals else 0)
        )
        worker_totals.carry_over(self._folder, self._experiment, outcome)
        outcome.lost_control_nbytes = self._control_nbytes
        self._control_nbytes += sum(report.control_nbytes for report in outcome.reports)
        if saved is not None and outcome.error is None and outcome.relay is not None:
            _add_relay_bytes(outcome, saved)
        if saved is not None and outcome.membership is not None:
            _add_former_workers(outcome)
        return outcome


def _add_former_workers(outcome: Outcome) -> None:
    """Count the elastic workers that have trained before the checkpoint, and not since, as lost ones."""
    for rows in outcome.earlier_rows:
        last = rows[-1]
        outcome.lost_nbytes[last["rank"]] = outcome.lost_nbytes.get(last["rank"], 0) + int(last["bytes"])
    outcome.lost_rows = chain_rows([outcome.lost_rows, *outcome.earlier_rows])
    outcome.earlier_rows = ()


def _add_relay_bytes(outcome: Outcome, saved: RunState) -> None:
    """Add the bytes relayed before the checkpoint; each relay process starts counting at zero."""
    for report in outcome.reports:
        if report.rank in saved.ranks:
            report.relay_nbytes += saved.ranks[report.rank]["log"].get("relay_nbytes", 0)


def last_checkpoint(folder: Path, before: float = math.inf) -> RunState | None:
    """Return the latest intact checkpoint before a step, without loading the arrays."""
    for step in reversed([step for step in run_checkpoints.saved_steps(folder) if step < before]):
        try:
            return upgrade_checkpoint(folder, run_checkpoints.load_lazily(folder, step))
        except CheckpointError as error:
            logger.info(f"{error}; the one before is used")
    return None


def upgrade_checkpoint(folder: Path, state: RunState) -> RunState:
    """Return a checkpoint of the run in a folder in today's form."""
    return state._replace(ranks=upgrade_ranks(state.ranks, folder, scenario_data))


def may_pass_target(experiment: Experiment, *, is_real: bool) -> bool:
    """Whether a run trains on while it is evaluated, so that a checkpoint may lie past the step that met its target."""
    return is_real and not experiment.strategy.is_lock_step


def is_final_checkpoint(state: RunState, experiment: Experiment, *, is_real: bool) -> bool:
    """Whether a run has no step left after a checkpoint; only checkpoints of real runs record the time."""
    schedule = experiment.task.schedule
    if schedule.is_end(state.step, state.time if is_real else 0.0, None):
        return True
    return schedule.is_stopped(state.evals) and not may_pass_target(experiment, is_real=is_real)


def describe_interruption(was: str, state: RunState | None, reached: int, num_ranks: int) -> dict[str, Any]:
    """Describe the steps and ranks that a real run with the status `was` loses by resuming from `state`."""
    step = 0 if state is None else state.step
    return {
        "was": was,
        "after_step": step,
        "lost_steps": max(0, reached - step),
        "lost_ranks": [] if state is None else [rank for rank in range(num_ranks) if rank not in state.ranks],
    }


def read_interruptions(folder: Path) -> list[Any]:
    """Return the content of `INTERRUPTIONS_FILE`."""
    try:
        return list(json.loads((folder / INTERRUPTIONS_FILE).read_bytes()))
    except (OSError, TypeError, ValueError):
        return []


def write_interruptions(folder: Path, losses: Sequence[Any]) -> None:
    """Write `INTERRUPTIONS_FILE`, ignoring disk errors."""
    with contextlib.suppress(OSError):
        if losses:
            (folder / INTERRUPTIONS_FILE).parent.mkdir(exist_ok=True)
            write_text(folder / INTERRUPTIONS_FILE, json.dumps(losses))
        else:
            (folder / INTERRUPTIONS_FILE).unlink()


def resume_command(folder: Path) -> str:
    """Return the command or Python call that resumes a run."""
    return cli_or_python(f"`psgdsim resume {shell.quote(folder)}`", f"psgdsim.resume({str(folder)!r})")
