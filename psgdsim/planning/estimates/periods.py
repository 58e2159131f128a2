"""Find the period at which a method with local steps computes for nine tenths of the time."""

from __future__ import annotations

import bisect
from dataclasses import replace
from typing import Final

from psgdsim.planning.estimates.arguments import MAX_PERIOD
from psgdsim.planning.estimates.bandwidth import TARGET_UTILISATION
from psgdsim.planning.estimates.timer import MethodTimer
from psgdsim.sim.step_time import has_local_first_step

LENGTHENING: Final = 16
"""A period that is too short to have a step without an exchange is timed at this multiple."""


def has_period(timer: MethodTimer) -> bool:
    """Return whether the method is a built-in one whose longer periods add steps without an exchange."""
    spec = timer.scenario.strategy
    if not (spec.part.is_built_in and "period" in spec.parameters):
        return False
    longer = replace(spec, parameters={**spec.parameters, "period": LENGTHENING * timer.period})
    return has_local_first_step(longer.build().steps)


def required_period(timer: MethodTimer) -> int | None:
    """Return the shortest period for the target utilisation, with the same fragments and delay; None if none."""
    if not has_local_first_step(timer.experiment.strategy.steps):
        timer = timer.variant(
            {**timer.keys, "strategy": {**timer.keys["strategy"], "period": LENGTHENING * timer.period}}
        )
    turns = timer.experiment.strategy.steps.turns
    unit = 1 if turns is None else timer.scenario.strategy.parameters["fragments"]
    periods = range(1 if turns is None else turns.shortest, MAX_PERIOD + 1, unit)
    place = bisect.bisect_left(periods, TARGET_UTILISATION, key=lambda period: timer.step(period=period).utilisation)
    return periods[place] if place < len(periods) else None
