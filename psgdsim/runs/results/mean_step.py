"""The time of a step and the utilisation of a run that trains nothing.

A run's last step waits for everything in flight, and ends a round early. So total time divided by steps would put a
short run of streaming DiLoCo, whose last step averages all fragments at once, behind a run of plain DiLoCo.
"""

from __future__ import annotations

from typing import Any, Literal

from psgdsim.base.errors import Interrupted, PsgdsimError
from psgdsim.base.system import signals
from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment

StepTimeBasis = Literal["steady", "disturbed", "short"]
"""The source of a step time: the steady state, the mean with faults or changes, or the mean of less than a round."""


def mean_step(experiment: Experiment, outcome: Outcome, steps: int) -> dict[str, Any]:
    """Return the summary entries; empty unless a model without values completed at least one step."""
    if not experiment.has_sized_model or outcome.error is not None or not (steps and outcome.time):
        return {}
    from psgdsim.sim.step_time import worker_utilisation

    basis: StepTimeBasis = "disturbed"
    seconds = None
    if not (experiment.faults or experiment.changes or experiment.times_checkpoints):
        seconds = _steady_seconds(experiment, outcome, steps)
        basis = "short" if seconds is None else "steady"
    if seconds is None:
        seconds = outcome.time / steps
    return {"step_s": seconds, "step_basis": basis, "utilisation": worker_utilisation(experiment, outcome, seconds)}


def _steady_seconds(experiment: Experiment, outcome: Outcome, steps: int) -> float | None:
    """Return the mean step time [s] over whole rounds, after a pipeline or TCP's window has filled."""
    from psgdsim.sim.step_time import slow_start_rounds

    strategy = experiment.strategy
    period = strategy.steps.period
    has_rounds = period > 1 or experiment.scenario.strategy.parameters.get("double_buffer")
    repeats_from = strategy.steps.repeats_from
    first, usable = (period, steps - 1) if repeats_from is None else (repeats_from - 1, steps)
    ends = {row["step"]: row["time"] for row in outcome.reports[experiment.timed_ranks(outcome.reports)[0]].rows}
    opened = first + slow_start_rounds(experiment) * period
    has_opened = first < opened <= usable - period and opened in ends
    if not (strategy.is_lock_step and (has_rounds or has_opened)):
        return outcome.time / steps
    first = opened if has_opened else first
    last = usable - (usable - first) % period
    if first == 0:
        ends |= {0: 0.0, steps: outcome.time}
    if first < last and first in ends and last in ends:
        return float(ends[last] - ends[first]) / (last - first)
    # Below a round, the further steps could take many times as long as the run.
    return _time_longer_run(experiment) if repeats_from is None and steps >= period else None


def _time_longer_run(experiment: Experiment) -> float | None:
    from psgdsim.sim.step_time import StepTimer

    try:
        return StepTimer()(experiment.scenario).seconds
    except Interrupted as interruption:  # it takes effect once the finished run has been saved
        signals.pass_on(interruption.signum)
        return None
    except PsgdsimError:
        return None
