"""Extend a default timeline that was cut, by simulating the run's clock again without training."""

from __future__ import annotations

import math
import time
from dataclasses import replace

from psgdsim.base.errors import Interrupted, PsgdsimError
from psgdsim.base.lazy import np
from psgdsim.core.timeline_budget import EXPLAINED_EVENTS, TIMELINE_EVENTS
from psgdsim.core.trace import Outcome
from psgdsim.report.explain.explanation import RunTrace
from psgdsim.report.explain.records import changed_scenario
from psgdsim.report.explain.timeline import simulated_timeline
from psgdsim.runs.results.read import StoredRun, merge_user_objects
from psgdsim.scenario.experiment import Experiment, build


def with_longer_timeline(run: StoredRun, trace: RunTrace) -> RunTrace:
    """Return a trace with more steps; the given one if the same times cannot be simulated without values."""
    if not trace.complete_until or trace.complete_until >= trace.end or run.summary["engine"] == "time only":
        return trace
    num_events = sum(event.end <= trace.complete_until for events in trace.events.values() for event in events)
    share = np.mean(run.steps["time"] <= trace.complete_until) * EXPLAINED_EVENTS / max(TIMELINE_EVENTS, num_events)
    num_steps = math.ceil(min(1.0, float(share)) * trace.num_steps) or 1
    try:
        experiment, outcome = _simulate_clock(run, num_steps)
    except Interrupted:
        raise
    except (PsgdsimError, OSError):  # a file or a Python object of the run is gone
        return trace
    ends = [
        row["time"] for row in outcome.rows if row["step"] == num_steps and row["rank"] in experiment.counting_ranks
    ]
    is_same_step = (run.steps["step"] == num_steps) & np.isin(run.steps["rank"], experiment.counting_ranks)
    end = float(run.steps["time"][is_same_step].max(initial=0.0))
    if not math.isclose(max(ends, default=math.inf), end, rel_tol=1e-12):
        return trace
    end = min(trace.end if num_steps == trace.num_steps else end, outcome.timeline_end or 0.0)
    timeline = simulated_timeline(outcome)
    network = trace.network and trace.network.with_disturbances(timeline.disturbances)
    return replace(trace, events=timeline.events, network=network, complete_until=end)


def _simulate_clock(run: StoredRun, num_steps: int) -> tuple[Experiment, Outcome]:
    from psgdsim.sim.run import run_without_values

    scenario = changed_scenario(run, merge_user_objects(run.folder, None, None))
    if scenario.execution == "estimated" and "group clock" not in run.summary["ways"]:  # the run's times are exact
        scenario = scenario.model_copy(update={"execution": "batched"})
    experiment = build(scenario, time.perf_counter)
    # A last step may differ from the others, so one more is simulated unless the run has ended there.
    schedule = replace(experiment.task.schedule, last_step=min(experiment.task.schedule.last_step, num_steps + 1))
    experiment = replace(experiment, task=replace(experiment.task, schedule=schedule), timeline_events=EXPLAINED_EVENTS)
    outcome = run_without_values(experiment)
    if outcome.error is not None:
        raise outcome.error
    return experiment, outcome
