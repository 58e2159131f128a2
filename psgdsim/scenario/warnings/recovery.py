"""Warnings about a run's restarts, waits and availability traces."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from psgdsim.base.output.diagnostics import Diagnostic, no_effect
from psgdsim.base.units import horizon, time_text
from psgdsim.core.trace import Outcome
from psgdsim.scenario.disturbances.fault_kinds import AvailabilityFault
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.fields import RealMode

MAX_SHARE_AFTER_TRACE: Final = 0.05
"""The share of a run that may come after the end of its availability trace without a warning."""


def _outlasted_trace(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn if a run continues well beyond its availability trace; the last step usually ends a little later."""
    for i, fault in enumerate(experiment.faults):
        if not isinstance(fault, AvailabilityFault) or not 0 < fault.end < outcome.time:
            continue
        mean_step = outcome.time / max(1, experiment.num_steps(outcome.rows))
        if outcome.time - fault.end > max(mean_step, MAX_SHARE_AFTER_TRACE * outcome.time):
            text = (
                f"faults.{i}: the trace ends after {time_text(fault.end)} of the run's {time_text(outcome.time)}, and "
                "its last state has held since; lower max_time, or extend the trace"
            )
            return Diagnostic("late-events", text, "faults")
    return None


def _outlasted_join_timeout(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn if a simulation has waited for workers for longer than a real run of the scenario would."""
    timeout = experiment.scenario.real.join_timeout
    longest = max(_unlimited_waits(experiment, outcome), default=0.0) if outcome.engine else 0.0
    if longest <= horizon(timeout):
        return None
    reason = (
        f"on this simulation's wait of {time_text(longest)} for workers, but a real run would fail after "
        f"{time_text(timeout)}; raise the key if your job waits that long"
    )
    return no_effect("real.join_timeout", reason)


def _unlimited_waits(experiment: Experiment, outcome: Outcome) -> Iterator[float]:
    """Yield the waits that `real.join_timeout` may not end [s]: those of restarts, and by default the pauses."""
    yield from (restart.wait_s for restart in outcome.restarts or ())
    elasticity = experiment.strategy.recovery.elasticity
    has_default = experiment.scenario.real.join_timeout == RealMode().join_timeout
    if elasticity is None or outcome.membership is None or not has_default:
        return
    num_needed = experiment.world_size if elasticity.waits else elasticity.min_workers
    members: tuple[int, ...] = ()
    for change in outcome.membership.changes:
        if members and len(members) - len(change.lost) < num_needed:  # otherwise only a state was copied
            yield change.recover_s
        members = change.members


CHECKS_AFTER: Final[dict[Callable[[Experiment, Outcome], str | None], str]] = {
    _outlasted_trace: "late-events",
    _outlasted_join_timeout: "no-effect",
}
