"""`trace.json` and `link_series.csv`: written with a run's results, or made on demand by simulating its clock again.

These files take most of a small run's time and space, and few of a sweep's runs are ever looked at so closely.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from psgdsim.base.errors import Interrupted, ProgramError, PsgdsimError, first_line
from psgdsim.base.io.csv_files import rows_to_csv
from psgdsim.base.io.file_list import DamagedFile, read_list
from psgdsim.base.lazy import np
from psgdsim.base.output.log import logger
from psgdsim.base.output.wording import setting_advice
from psgdsim.core.stop_rules import TargetScore
from psgdsim.core.trace import LinkBin, Outcome, TraceEvent
from psgdsim.core.views.rules import format_rank_list
from psgdsim.runs.chrome_trace import chrome_trace, json_chunks
from psgdsim.runs.results.backup import SUMMARY, read_summary
from psgdsim.runs.results.identity import RunIdentity, compute_identity, read_identity
from psgdsim.runs.results.step_table import ordered_steps
from psgdsim.runs.results.trained import RunFiles, stored_scenario
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.sites import access_for_timing
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.scenario.file_digests import has_changed
from psgdsim.strategies.symmetric import has_built_in_programs

TRACE_FILE: Final = "trace.json"
SERIES_FILE: Final = "link_series.csv"

TIME_TOLERANCE: Final = 1e-6
"""The relative difference of two simulations' times that skipped rounds explain."""

_TARGET_KEYS: Final = ("target_accuracy", "target", "patience")
"""The values of `ended_by` in a summary that mean that an evaluation has ended the run."""


class LostTimeline(PsgdsimError):
    """A deferred timeline cannot be made."""


def trace_chunks(outcome: Outcome, world_size: int) -> Iterator[bytes]:
    """Yield the content of `trace.json` in pieces."""
    absences = () if outcome.membership is None else outcome.membership.absences(outcome.time)
    views = [
        TraceEvent("change", f"without {format_rank_list(ranks)}", start, end, 0) for start, end, ranks in absences
    ]
    trace = chrome_trace(outcome.reports, [*outcome.network_events, *views], world_size, outcome.timeline_end)
    trace["otherData"]["dropped_events"] += outcome.dropped_network_events
    return json_chunks(trace)


def series_text(outcome: Outcome) -> str:
    """Return the content of `link_series.csv`."""
    return rows_to_csv(LinkBin._fields, outcome.link_bins)


def can_defer(experiment: Experiment, requested: Scenario, identity: RunIdentity) -> bool:
    """Return whether a simulation's clock can be simulated again from its folder, without training."""
    if requested.script is not None or requested.trace == "full" or not experiment.task.schedule.last_step:
        return False
    has_stored_routes = not requested.topology.part.is_built_in  # `network.json` has those of the timeline
    compute = requested.compute.build()
    is_measured = compute.resolve is not None and compute.flop_rate is None
    return not (identity.names_user_code or has_stored_routes or is_measured or _may_read_values(experiment))


def _may_read_values(experiment: Experiment) -> bool:
    strategy, task = experiment.strategy, experiment.task
    if not task.model.facts.has_values:
        return False
    has_own_code = task.model.own_round is not None or task.model.server_rule is not None
    has_checksums = experiment.redundancy > 1 and not strategy.num_servers  # as coded packets do
    is_declared = strategy.needs.values or not task.codec.has_fixed_size
    return is_declared or has_own_code or has_checksums or not has_built_in_programs(strategy)


def is_deferred(folder: Path, name: str = TRACE_FILE) -> bool:
    """Return whether a run that has ended has left one of the two files to be made on demand."""
    if (folder / name).exists() or name in read_list(folder):
        return False
    summary = read_summary(folder)
    return summary.get("mode") == "sim" and "script" not in summary and name not in summary.get("missing", ())


class _RunKey(NamedTuple):
    """Tells the results in a folder from earlier ones."""

    folder: Path
    modified_ns: int


_latest: dict[_RunKey, Outcome] = {}
"""The last result of `simulate_again`, because a report asks for both files, and for each several times."""


def simulate_again(run: RunFiles) -> Outcome:
    """Return a finished run's outcome with the timeline that a single run records, and with its losses.

    Raises:
        LostTimeline: the run has not completed, or does not take the same course again.
    """
    key = _RunKey(run.folder.absolute(), (run.folder / SUMMARY).stat().st_mtime_ns)
    if (outcome := _latest.get(key)) is None:
        outcome = _repeat_or_refuse(run)
        _latest.clear()
        _latest[key] = outcome
    return outcome


def _repeat_or_refuse(run: RunFiles) -> Outcome:
    try:
        outcome = _repeat(run, _rebuild_experiment(run))
    except DamagedFile:
        raise
    except PsgdsimError as error:
        advice = f"run its scenario.yaml alone, or the sweep with {setting_advice('trace', 'full')}"
        raise LostTimeline(f"{run.folder}: the timeline cannot be made: {first_line(error)}; {advice}") from None
    return _with_losses(outcome, run)


def _rebuild_experiment(run: RunFiles) -> Experiment:
    identity = read_identity(run.folder)
    if run.summary["status"] != "completed" or identity is None:
        raise PsgdsimError("expected a completed run")
    if identity.names_user_code:
        raise PsgdsimError("the run has code of its own, which viewing does not import")
    resolved = stored_scenario(run.folder, {})
    inputs = compute_identity(resolved, "sim").inputs
    if changed := [name for name, digest in inputs.items() if has_changed(identity.inputs, name, digest)]:
        raise PsgdsimError(identity.describe_change(changed[0]))
    return build(resolved, time.perf_counter, access=access_for_timing(resolved, run.folder))


def _repeat(run: RunFiles, experiment: Experiment) -> Outcome:
    """Return an outcome that has the run's steps; train only if the clock turns out to need values."""
    from psgdsim.sim.run import run_sim

    outcome = _simulate_clock(experiment, run)
    if isinstance(outcome.error, ProgramError):  # `ShapeBackend` raises that where values are needed
        logger.info(f"{run.folder}: the clock of this run depends on its values, so it is trained again")
        outcome = run_sim(experiment)
    if not _has_same_steps(outcome, run):
        raise PsgdsimError("its steps now take other times, so psgdsim or an input has changed")
    return outcome


def _simulate_clock(experiment: Experiment, run: RunFiles) -> Outcome:
    """Simulate without values on the run's own clock, because each clock draws collectives in its own way."""
    from psgdsim.sim import fast_paths
    from psgdsim.sim.group_clock.run import GroupClockRun
    from psgdsim.sim.simulation import Simulation
    from psgdsim.sim.targets import waiting_from
    from psgdsim.sim.values.shapes import ShapeBackend

    met_at = int(run.evals["step"].max()) if run.summary.get("ended_by") in _TARGET_KEYS else math.inf
    experiment = waiting_from(experiment, met_at)
    if experiment.task.model.facts.has_values:
        experiment = _without_skipping(experiment)
    if fast_paths.GROUP_CLOCK.name in run.summary["ways"]:
        return GroupClockRun(_ending_by(experiment, met_at)).run()

    def verdict(step: int, _time: float) -> TargetScore:
        return "stalled" if step >= met_at else None  # this score ends a run with any target

    return Simulation(experiment, values=ShapeBackend(), verdict=verdict if met_at < math.inf else None).run()


def _without_skipping(experiment: Experiment) -> Experiment:
    """Return an experiment of which every step is simulated, as in a run with values."""
    strategy = experiment.strategy
    return replace(experiment, strategy=replace(strategy, steps=replace(strategy.steps, repeats_from=None)))


def _ending_by(experiment: Experiment, step: float) -> Experiment:
    schedule = experiment.task.schedule
    schedule = replace(schedule, last_step=min(schedule.last_step, step))
    return replace(experiment, task=replace(experiment.task, schedule=schedule))


def _has_same_steps(outcome: Outcome, run: RunFiles) -> bool:
    if isinstance(outcome.error, Interrupted):
        raise outcome.error
    rows = list(ordered_steps(outcome)[1])
    if outcome.error is not None or [row["bytes"] for row in rows] != run.steps["bytes"].tolist():
        return False
    return bool(np.allclose([row["time"] for row in rows], run.steps["time"], rtol=TIME_TOLERANCE, atol=0.0))


def _with_losses(outcome: Outcome, run: RunFiles) -> Outcome:
    """Return an outcome whose rows have the stored losses, for the counters of the timeline."""
    reports = [replace(report, rows=list(map(dict, report.rows))) for report in outcome.reports]
    outcome = replace(outcome, reports=reports)
    for row, loss in zip(ordered_steps(outcome)[1], run.steps["loss"].tolist(), strict=True):
        row["loss"] = loss
    return outcome
