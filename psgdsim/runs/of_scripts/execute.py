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


class _Found(NamedTuple):
    """A record, if there is one; the error that has cut it short; and the run that it was taken from."""

    record: Record | None
    error: Exception | None = None
    source: str = ""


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
    is_enough = Enough(resolved, mode)
    shown = 0.0

    def follow(record: Record) -> bool:
        nonlocal shown
        if time.monotonic() > shown + SHOWN_EVERY:
            shown = time.monotonic()
            live.enter(_progress_text(script.name, record, resolved.max_steps))
        return is_enough(record)

    live.enter(f"running {script.name}")
    with launcher_for(resolved, mode, machines) as launcher:
        recording = Recording(job, resolved.world_size, launcher, live.run_folder / "output", follow)
        try:
            recording.run()
        except PsgdsimError as error:
            return _Found(recording.record, error)
    return _Found(recording.record)


def _progress_text(name: str, record: Record, max_steps: int | None) -> str:
    loss = tables.mean_loss(record, [record.num_steps])
    of_all = "" if max_steps is None else f"/{max_steps}"
    return f"running {name}: step {record.num_steps}{of_all}" + ("" if loss is None else f", loss {loss:.4f}")


def _results(
    resolved: Scenario, mode: Mode, found: _Found, live: Live, progress: Progress | None
) -> tuple[Outcome, dict[str, Any]]:
    record = found.record
    if record is not None:
        records.write(record, live.run_folder)  # first, because it is what took long
        live.enter("simulating" if mode == "sim" else "counting bytes")
        try:
            return _with_steps(resolved, mode, found, record, progress)
        except PsgdsimError as error:
            found = found._replace(error=found.error or error)
    outcome = Outcome(0.0, [], [], [], found.error)
    return outcome, _without_data(summarize(clock.without_steps(resolved), mode, outcome, 0.0))


def _with_steps(
    resolved: Scenario, mode: Mode, found: _Found, record: Record, progress: Progress | None
) -> tuple[Outcome, dict[str, Any]]:
    timed, end = timed_outcome(resolved, record, mode, progress)
    outcome = timed.outcome
    outcome.error = found.error or outcome.error
    outcome.warnings[:0] = () if outcome.error else notes_on(resolved, record, timed, mode)
    for line in outcome.warnings:
        logger.info(line)
    summary = summarize(timed.experiment, mode, replace(outcome, evals=[]), 0.0)
    origin = {"values_from": found.source} if found.source else {}
    return outcome, _without_data(summary) | summary_of(resolved, record, timed, end) | origin


def _without_data(summary: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in summary.items() if name != "data"}
