"""The range of a run's time to its target, where the evaluations do not resolve it."""

from __future__ import annotations

from psgdsim.base.units import time_text
from psgdsim.core.evaluation_grid import is_crossing_resolved
from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment


def coarse_target_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Return the range of the time to the target, if a model that was not scored may have reached it much earlier."""
    schedule = experiment.task.schedule
    is_default = experiment.scenario.evaluate.every == "auto"
    if not (is_default and schedule.has_target and schedule.is_target_met(outcome.evals)) or experiment.is_protected:
        return None
    last = outcome.evals[-1]
    before = next((row for row in reversed(outcome.evals) if row["step"] < last["step"]), {"step": 0, "time": 0.0})
    first_step = before["step"] if experiment.changes_between_steps else schedule.next_change(int(before["step"]))
    if is_crossing_resolved(first_step, last["step"], before["time"], last["time"]):
        return None
    return (
        f"the target was reached between {time_text(before['time'])} and {time_text(last['time'])}; for a closer time, "
        "set evaluate.every, and for a large model evaluate.max_rows"
    )
