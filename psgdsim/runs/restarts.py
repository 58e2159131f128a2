"""Restart a real run from its last checkpoint after it loses workers."""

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

from psgdsim.base.errors import CheckpointError
from psgdsim.base.io.row_series import chained
from psgdsim.base.log import logger
from psgdsim.base.system import shell
from psgdsim.base.wording import for_caller
from psgdsim.core import run_checkpoints
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.stop_rules import Schedule
from psgdsim.core.trace import Outcome, Restart
from psgdsim.core.views.downtimes import Downtimes
from psgdsim.core.views.history import History
from psgdsim.runs.results import worker_totals, write_text
from psgdsim.runs.results.live import Live
from psgdsim.runs.results.totals import STATUS_KEY, Totals
from psgdsim.scenario.experiment import Experiment

if TYPE_CHECKING:
    from psgdsim.real.coordinator.restarts import Restarts

LOSSES: Final = Path(run_checkpoints.FOLDER, "resumed.json")
"""The file in which a real run records the work lost to each interruption; a simulation loses nothing."""


class Attempts:
    """The attempts of a real run within one command.

    Args:
        experiment: the experiment, with the checkpoint of a resumed run.
        live: the run's live results.
        losses: the work lost to earlier interruptions.
        totals: the totals of earlier commands.
    """

    def __init__(self, experiment: Experiment, live: Live, losses: Sequence[Any], totals: Totals) -> None:
        self._experiment = experiment
        self._live = live
        self._folder = live.run_folder
        self._losses = list(losses)
        self._restarts = list(totals.restarts)
        self._control_nbytes = totals.control_nbytes
        self._views = totals.views
        self._downtimes = Downtimes(totals.downtimes)

    def run(self, attempt: Callable[[Experiment, Restarts], Outcome]) -> Outcome:
        """Return the outcome of the last attempt that has trained, with the error of the very last."""
        from psgdsim.real import last_steps
        from psgdsim.real.coordinator.restarts import Restarts

        folder = self._folder
        restarts = Restarts(self._experiment, lambda: bool(run_checkpoints.saved_steps(folder)))
        restarts.history = self._earlier_history()
        restarts.downtimes = self._downtimes
        self._live.extras = partial(self._status, restarts)
        outcome = self._completed(attempt(self._experiment, restarts))
        while restarts.is_due:
            self._go_back(outcome, restarts)
            restarts.is_due, restarts.has_trained = False, True
            last = attempt(self._experiment, restarts)
            outcome = self._completed(last) if restarts.has_trained else replace(outcome, error=last.error)
        if outcome.error is None:
            for path in last_steps.files(folder):
                path.unlink()
        elif outcome.membership is not None:  # the workers that have left took their evaluations with them
            self._gather(outcome)
            if saved := run_checkpoints.saved_steps(folder):
                logger.info(f"step {saved[-1]} is saved; {for_resuming(folder)} continues the run")
        return outcome

    def summary(self) -> dict[str, Any]:
        """Return the summary's entries about interruptions, if there were any."""
        entries: dict[str, Any] = {}
        if self._losses:
            entries = {"resumed": self._losses, "lost_steps": sum(each["lost_steps"] for each in self._losses)}
        if self._restarts:
            entries["restarts"] = [each._asdict() for each in self._restarts]
        return entries

    def _earlier_history(self) -> History | None:
        """Return the views up to the checkpoint of an elastic run that is resumed."""
        experiment, saved = self._experiment, self._experiment.resumed
        if saved is None or experiment.strategy.recovery.elasticity is None:
            return None
        return History.resumed(experiment.world_size, saved.step, self._views, sorted(saved.ranks))

    def _status(self, restarts: Restarts) -> dict[str, Any]:
        views = () if restarts.history is None else restarts.history.changes
        totals = Totals(
            control_nbytes=self._control_nbytes, restarts=self._restarts, views=views, downtimes=list(self._downtimes)
        )
        return {STATUS_KEY: totals.status()}

    def _gather(self, outcome: Outcome) -> tuple[RunState | None, int]:
        from psgdsim.real import last_steps

        if not last_steps.files(self._folder):
            return None, 0
        try:
            return last_steps.gather(self._folder, last_checkpoint(self._folder), outcome.evals)
        except CheckpointError as error:
            logger.info(f"{error}; the ranks' files are kept")
            return None, 0

    def _go_back(self, outcome: Outcome, restarts: Restarts) -> None:
        """Prepare the next attempt."""
        experiment, (state, reached) = self._experiment, self._gather(outcome)
        state = state or last_checkpoint(self._folder)
        while state is not None and is_final(state, experiment.task.schedule, is_real=True):
            state = last_checkpoint(self._folder, before=state.step)
        loss = describe_loss("failed", state, max(reached, experiment.num_steps(outcome.rows)), experiment.num_ranks)
        where = "from the beginning" if state is None else f"after step {state.step}"
        is_counted = restarts.left < experiment.scenario.real.restarts
        remaining = f"; restarts left: {restarts.left}" if is_counted else ""
        logger.info(f"{outcome.error}\nthe run restarts {where}{remaining}")
        self._experiment = replace(experiment, resumed=state)
        restarts.on_training = partial(self._begin, loss, restarts)

    def _begin(self, loss: dict[str, Any], restarts: Restarts, now: float) -> None:
        """Record a restart when its training begins."""
        from psgdsim.real.record_format import FOLDER

        assert restarts.loss is not None
        lost_at, state = restarts.loss.time, self._experiment.resumed
        since = max([0.0 if state is None else state.time, *(each.time + each.wait_s for each in self._restarts)])
        self._restarts.append(
            Restart(lost_at, loss["after_step"], loss["lost_steps"], max(0.0, lost_at - since), now - lost_at)
        )
        self._losses.append(loss)
        if restarts.history is not None:
            restarts.history.rewind(loss["after_step"], lost_at)
        note_losses(self._folder, self._losses)
        self._live.rewind()
        shutil.rmtree(self._folder / FOLDER, ignore_errors=True)  # a record is that of one attempt

    def _completed(self, outcome: Outcome) -> Outcome:
        """Add the counters of earlier attempts to an outcome, unless the ranks have restored those counters."""
        saved = self._experiment.resumed
        worker_totals.carry_over(self._folder, self._experiment, outcome)
        outcome.lost_control_nbytes = self._control_nbytes
        self._control_nbytes += sum(report.control_nbytes for report in outcome.reports)
        if saved is not None and outcome.error is None and outcome.relay is not None:
            _add_relayed(outcome, saved)
        if saved is not None and outcome.membership is not None:
            _add_former_workers(outcome)
        return outcome


def _add_former_workers(outcome: Outcome) -> None:
    """Count the elastic workers that have trained before the checkpoint, and not since, as lost ones."""
    for rows in outcome.earlier_rows:
        last = rows[-1]
        outcome.lost_nbytes[last["rank"]] = outcome.lost_nbytes.get(last["rank"], 0) + int(last["bytes"])
    outcome.lost_rows = chained([outcome.lost_rows, *outcome.earlier_rows])
    outcome.earlier_rows = ()


def _add_relayed(outcome: Outcome, saved: RunState) -> None:
    """Add the bytes relayed before the checkpoint; the relay counts only from the start of its process."""
    for report in outcome.reports:
        if report.rank in saved.ranks:
            report.relay_nbytes += saved.ranks[report.rank]["log"].get("relay_nbytes", 0)


def last_checkpoint(folder: Path, before: float = math.inf) -> RunState | None:
    """Return the latest intact checkpoint before a step; its arrays stay in the file."""
    for step in reversed([step for step in run_checkpoints.saved_steps(folder) if step < before]):
        try:
            return run_checkpoints.skim_step(folder, step)
        except CheckpointError as error:
            logger.info(f"{error}; the one before is used")
    return None


def is_final(state: RunState, schedule: Schedule, *, is_real: bool) -> bool:
    """Whether a schedule leaves no step after a checkpoint; only checkpoints of real runs record the time."""
    time = state.time if is_real else 0.0
    return schedule.is_end(state.step, time, None) or schedule.is_stopped(state.evals)


def describe_loss(was: str, state: RunState | None, reached: int, num_ranks: int) -> dict[str, Any]:
    """Describe the steps and ranks that a real run with the status `was` loses by resuming from `state`."""
    step = 0 if state is None else state.step
    return {
        "was": was,
        "after_step": step,
        "lost_steps": max(0, reached - step),
        "lost_ranks": [] if state is None else [rank for rank in range(num_ranks) if rank not in state.ranks],
    }


def earlier_losses(folder: Path) -> list[Any]:
    """Return the content of `LOSSES`."""
    try:
        return list(json.loads((folder / LOSSES).read_bytes()))
    except (OSError, TypeError, ValueError):
        return []


def note_losses(folder: Path, losses: Sequence[Any]) -> None:
    """Write `LOSSES`, if the disk allows it."""
    with contextlib.suppress(OSError):
        if losses:
            (folder / LOSSES).parent.mkdir(exist_ok=True)
            write_text(folder / LOSSES, json.dumps(losses))
        else:
            (folder / LOSSES).unlink()


def for_resuming(folder: Path) -> str:
    """Return the command or Python call that resumes a run."""
    return for_caller(f"`psgdsim resume {shell.quote(folder)}`", f"psgdsim.resume({str(folder)!r})")
