"""Run a scenario that has a script, in either mode."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.log import log_progress, logger, messages_to
from psgdsim.core.trace import Outcome, Progress
from psgdsim.runs.folder import Start, create, record_device, write_results
from psgdsim.runs.of_scripts import clock
from psgdsim.runs.of_scripts.ending import Enough
from psgdsim.runs.of_scripts.launchers import launcher_for
from psgdsim.runs.of_scripts.notes import notes_on
from psgdsim.runs.of_scripts.outcome import summary_of, timed_outcome
from psgdsim.runs.preflight import Mode
from psgdsim.runs.results import RunResult
from psgdsim.runs.results.identity import identify
from psgdsim.runs.results.live import Live
from psgdsim.runs.results.summary import summarize
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import Hosts
from psgdsim.scripts import record as records
from psgdsim.scripts import tables
from psgdsim.scripts.messages import Engine, Job
from psgdsim.scripts.record import Record
from psgdsim.scripts.recording import Recording

SHOWN_EVERY: Final = 1.0
"""The time between two reports of the script's progress [s]."""

SAVED_EVERY: Final = 60.0
"""The time between two saves of the record so far [s]."""


class _Found(NamedTuple):
    """A record, if there is one; the error that has cut it short; the run that it was taken from; and warnings."""

    record: Record | None
    error: Exception | None = None
    source: str = ""
    notes: tuple[str, ...] = ()


def execute_script(
    resolved: Scenario,
    mode: Mode,
    folder: Path,
    start: Start,
    machines: Hosts | None,
    progress: Progress | None,
    stage: Callable[[str], None] | None,
    *,
    is_named: bool,
) -> RunResult:
    """Get the script's record, time it, and write the run folder; see `execute` for the arguments."""
    started = time.perf_counter()
    identity = identify(resolved, mode)
    live = create(folder, clock.without_steps(resolved), identity, start, stage)
    if not is_named:
        log_progress(f"run folder: {folder}")
    try:
        with messages_to(live.add_line, logging.DEBUG):
            found = _earlier_record(resolved, start) or _new_record(resolved, mode, machines, live)
            outcome, summary = _results(resolved, mode, found, live, progress)
            record_device(identity, outcome, live)
            live.enter("saving")
        summary["wall_s"] = time.perf_counter() - started
        write_results(live, summary, outcome)
    finally:
        live.end()
    return RunResult(folder, summary, outcome.error)


def _earlier_record(resolved: Scenario, start: Start) -> _Found | None:
    """Return the record that the scenario names, or that another run of its sweep has made."""
    assert resolved.script is not None
    if resolved.script.record is not None:
        return _Found(records.read(Path(resolved.script.record)), source=resolved.script.record)
    if (source := start.head_start.source) is not None:
        with suppress(ScenarioError):  # it is damaged
            return _Found(records.read(source), source=source.name)
    return None


def _new_record(resolved: Scenario, mode: Mode, machines: Hosts | None, live: Live) -> _Found:
    script = resolved.script
    assert script is not None
    engine: Engine = "own" if mode == "real" else "gloo" if script.values else "fake"
    job = Job(script.name, script.path is None, script.args, engine, resolved.max_steps, resolved.seed)
    follow = _Follower(resolved, mode, live)
    live.enter(f"running {script.name}")
    notes: list[str] = []
    recording = None
    try:
        with launcher_for(resolved, mode, machines, notes) as launcher:
            recording = Recording(job, resolved.world_size, launcher, live.run_folder / "output", follow)
            recording.run()
    except PsgdsimError as error:
        return _Found(recording.record if recording else None, error)
    return _Found(recording.record, notes=tuple(notes))


class _Follower:
    """Shows the progress of a running script, keeps its record safe from a kill, and decides when it has ended."""

    def __init__(self, resolved: Scenario, mode: Mode, live: Live) -> None:
        assert resolved.script is not None
        self._name = resolved.script.name
        self._of_all = "" if resolved.max_steps is None else f"/{resolved.max_steps}"
        self._live = live
        self._is_enough = Enough(resolved, mode)
        self._shown = 0.0
        self._saved = time.monotonic()

    def __call__(self, record: Record) -> bool:
        now = time.monotonic()
        if now > self._shown + SHOWN_EVERY:
            self._shown = now
            self._show(record)
        if now > self._saved + SAVED_EVERY and record.has_values:
            self._saved = now
            with suppress(OSError):  # a full disk is reported with the results
                records.write(record, self._live.run_folder)
        return self._is_enough(record)

    def _show(self, record: Record) -> None:
        loss = tables.mean_loss(record, [record.num_steps])
        of_loss = "" if loss is None else f", loss {loss:.4f}"
        self._live.enter(f"running {self._name}: step {record.num_steps}{self._of_all}{of_loss}", record.num_steps)


def _results(
    resolved: Scenario, mode: Mode, found: _Found, live: Live, progress: Progress | None
) -> tuple[Outcome, dict[str, Any]]:
    record = found.record
    if record is not None:
        live.enter("simulating" if mode == "sim" else "counting bytes")
        try:
            _save(record, live.run_folder)  # first, because it is what took long
            return _with_steps(resolved, mode, found, record, progress)
        except PsgdsimError as error:
            found = found._replace(error=found.error or error)
    outcome = Outcome(0.0, [], [], [], found.error)
    return outcome, _without_data(summarize(clock.without_steps(resolved), mode, outcome, 0.0))


def _save(record: Record, folder: Path) -> None:
    try:
        records.write(record, folder)
    except OSError as error:
        raise PsgdsimError(f"{folder}: cannot write the run's {records.FILE}: {error.strerror}") from None


def _with_steps(
    resolved: Scenario, mode: Mode, found: _Found, record: Record, progress: Progress | None
) -> tuple[Outcome, dict[str, Any]]:
    timed, end = timed_outcome(resolved, record, mode, progress)
    outcome = timed.outcome
    outcome.error = found.error or outcome.error
    outcome.warnings[:0] = () if outcome.error else [*found.notes, *notes_on(resolved, record, timed, mode)]
    for line in outcome.warnings:
        logger.info(line)
    summary = summarize(timed.experiment, mode, replace(outcome, evals=[]), 0.0)
    origin = {"values_from": found.source} if found.source else {}
    return outcome, _without_data(summary) | summary_of(resolved, record, timed, end) | origin


def _without_data(summary: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in summary.items() if name != "data"}
