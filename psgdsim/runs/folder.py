"""The life cycle of a run folder: creation, then either the final results or removal."""

from __future__ import annotations

import shutil
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

from psgdsim import scenario
from psgdsim.base.errors import PsgdsimError, RunError, explain_os_error
from psgdsim.base.io import file_list
from psgdsim.base.io.atomic import syncing_once
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.log import logger
from psgdsim.core import run_checkpoints
from psgdsim.core.metrics.base import metric_values
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.trace import Outcome
from psgdsim.data.sites.agreement import AGREEMENT_FILE, SiteAgreement
from psgdsim.runs import results
from psgdsim.runs.results import backup, network, recovery
from psgdsim.runs.results.identity import RunIdentity, device_kinds
from psgdsim.runs.results.live import LiveResultsWriter
from psgdsim.runs.results.summary import initial_entries
from psgdsim.runs.results.totals import STATUS_KEY, RunTotals
from psgdsim.runs.reused_run import ReusedRun, TaskCache
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.stored import AS_WRITTEN


class RunStart(NamedTuple):
    """The starting point of a run.

    Attributes:
        scenario_text: the scenario as the user wrote it.
        state: the checkpoint of a resumed run; None if the run starts from the beginning.
        identity: the identity of a resumed run.
        protected_steps: steps whose checkpoints must be kept.
        warnings: warnings about resuming the run.
        reused_run: the other run that `state` is from; without a state, a run that may have computed the same values.
        interruptions: the work that a real run has lost to each interruption.
        cache: the task that an earlier run of the same sweep worker has left.
        totals: the totals of a resumed run's earlier commands.
        move_warning: the warning for a real run that began on other machines and continues on this machine.
        probe: as in `RunIdentity`.
        agreement: what the sites of a resumed run have agreed on.
        may_defer_timeline: whether a simulation records no timeline if one can be made later, as in a sweep.
    """

    scenario_text: str
    state: RunState | None = None
    identity: RunIdentity | None = None
    protected_steps: frozenset[int] = frozenset()
    warnings: tuple[Diagnostic, ...] = ()
    reused_run: ReusedRun = ReusedRun()
    interruptions: tuple[Any, ...] = ()
    cache: TaskCache | None = None
    totals: RunTotals = RunTotals()
    move_warning: Diagnostic | None = None
    probe: Mapping[str, Any] | None = None
    agreement: SiteAgreement | None = None
    may_defer_timeline: bool = False


def create_run_folder(
    folder: Path, experiment: Experiment, identity: RunIdentity, start: RunStart, stage: Callable[[str], None] | None
) -> LiveResultsWriter:
    """Create the run folder and write the files that are known before the run."""
    with explain_os_error(f"cannot write to {folder}"):
        folder.mkdir(parents=True, exist_ok=True)
    with explain_os_error(f"{folder}: cannot write the run's results"):
        recovery.remove_drafts(folder)
        with syncing_once(folder):
            identity.write(folder)
            results.write_text(folder / AS_WRITTEN, start.scenario_text)
        results.write_text(folder / backup.SCENARIO, scenario.dump(experiment.scenario))  # now it can be resumed
        if (agreement := experiment.saved_agreement) is not None:
            results.write_text(folder / AGREEMENT_FILE, agreement.as_json().decode())
        backup.continue_output(folder)
        if start.state is not None and start.reused_run.source is not None:
            _copy_rows(start.reused_run.source, folder)
        checkpointing = experiment.scenario.checkpoint
        num_kept = 1 if checkpointing is None else checkpointing.keep
        if identity.mode == "real":  # needs the second-to-last checkpoint until the results are written
            num_kept = max(num_kept, 2)
        limits = {name: getattr(experiment.task.schedule, name) for name in ("last_step", "max_time")}
        status = {
            **initial_entries(experiment, identity.mode),
            **limits,
            "is_lock_step": experiment.strategy.is_lock_step,
        }
        if start.totals.wall:
            status |= {"wall_s": start.totals.wall, STATUS_KEY: start.totals.status_entry()}
        live = LiveResultsWriter(folder, status, stage, num_kept)
    live.protected_steps.update(start.protected_steps)
    live.meaning = experiment.meaning
    return live


def _copy_rows(source: Path, folder: Path) -> None:
    """Copy the rows that the checkpoints of another run refer to."""
    original = run_checkpoints.row_file(source).path
    if original.exists():
        (folder / run_checkpoints.FOLDER).mkdir(exist_ok=True)
        shutil.copyfile(original, run_checkpoints.row_file(folder).path)


def discard_run_folder(live: LiveResultsWriter, *, is_resumed: bool) -> None:
    """Remove the files of a rejected run."""
    live.discard()
    for name in backup.SETTINGS_FILES:
        (live.run_folder / name).unlink()
    if not is_resumed:  # all attempts of a run share it
        (live.run_folder / AGREEMENT_FILE).unlink(missing_ok=True)


def record_device(identity: RunIdentity, outcome: Outcome, live: LiveResultsWriter) -> None:
    """Record the kind of device that has computed; warn if a resumed run began on another."""
    device = device_kinds(outcome.devices) or identity.device
    if identity.device not in ("", device):
        text = f"the run began on {identity.device} and continued on {device}; they round differently"
        outcome.warnings.append(Diagnostic("changed-machines", text))
        logger.info(outcome.warnings[-1])
        device = device_kinds([*identity.device.split(", "), *outcome.devices])
    with suppress(OSError):  # a full disk is reported with the results
        replace(identity, device=device).write(live.run_folder)


def write_results(live: LiveResultsWriter, experiment: Experiment, summary: dict[str, Any], outcome: Outcome) -> None:
    """Write the final files of a run; mark the outcome as failed if any file cannot be written."""
    folder, lines = live.run_folder, chain(live.lines, _eval_lines(outcome), _traceback_lines(outcome.error))
    network_json = network.as_json(experiment, outcome)
    missing = results.write_outcome(
        folder,
        summary,
        outcome,
        lines,
        live.release,
        live.meaning,
        network_json,
        defers_timeline=experiment.defers_timeline,
    )
    if not missing:
        return
    why = next(iter(missing.values())).strerror
    error = PsgdsimError(f"{folder}: cannot write the run's results: {why} (missing: {', '.join(missing)})")
    if outcome.error is None:
        outcome.error = error
    else:
        outcome.error.add_note(str(error))


def list_results(folder: Path, written: Iterable[Path]) -> None:
    """List the files that a run has written; those in subfolders, such as checkpoints, have their own checksums."""
    with suppress(OSError):  # the results can be read without the list
        file_list.list_files(folder, [path.name for path in written if path.parent == folder])


def _traceback_lines(error: RunError | None) -> list[str]:
    """Return the traceback of an unexpected error."""
    if error is None or error.__cause__ is None:
        return []
    return "".join(traceback.format_exception(error.__cause__)).splitlines()


def _eval_lines(outcome: Outcome) -> Iterator[str]:
    return (
        ("" if row["time"] is None else f"{row['time']:.6f} s  ")
        + f"step {row['step']}  model {row['model']}  "
        + "  ".join(f"{name} {value:.6g}" for name, value in metric_values(row).items() if value is not None)
        for row in outcome.evals
    )
