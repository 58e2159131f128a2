"""Warnings about a run's availability traces."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.units import time_text
from psgdsim.core.trace import Outcome
from psgdsim.scenario.disturbances.fault_kinds import AvailabilityFault
from psgdsim.scenario.experiment import Experiment

MAX_SHARE_AFTER_TRACE: Final = 0.05
"""The share of a run that may come after the end of its availability trace without a warning."""


def _outlasted_trace(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn if a run continues well beyond a table of outages; a recorded trace ends the run instead."""
    for i, fault in enumerate(experiment.faults):
        if not isinstance(fault, AvailabilityFault) or fault.ends_run or not 0 < fault.end < outcome.time:
            continue
        mean_step = outcome.time / max(1, experiment.num_steps(outcome.rows))
        if outcome.time - fault.end > max(mean_step, MAX_SHARE_AFTER_TRACE * outcome.time):
            text = (
                f"faults.{i}: the trace ends after {time_text(fault.end)} of the run's {time_text(outcome.time)}, and "
                "its last state has held since; lower max_time, or extend the trace"
            )
            return Diagnostic("late-events", text, "faults")
    return None


CHECKS_AFTER: Final[dict[Callable[[Experiment, Outcome], str | None], str]] = {
    _outlasted_trace: "late-events",
}
