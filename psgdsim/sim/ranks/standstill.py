"""Detect that virtual time stands still in a run that only `max_time` can end."""

from __future__ import annotations

import math
from typing import Final

from psgdsim.base.errors import Standstill
from psgdsim.base.units import ROUNDING
from psgdsim.scenario.experiment import Experiment

MAX_STALLED_STEPS: Final = 1000
"""Time has stalled if a rank takes this many steps, plus the strategy's period, without time advancing."""


class StandstillDetector:
    """A check that virtual time advances from step to step."""

    def __init__(self, experiment: Experiment) -> None:
        schedule = experiment.task.schedule
        self._is_needed = math.isinf(schedule.last_step)
        # A smaller advance counts as zero: a billion such steps never finish.
        self._min_advance = (schedule.max_time or 0.0) * ROUNDING
        self._max_steps = MAX_STALLED_STEPS + (experiment.scenario.strategy.parameters.get("period") or 0)
        self._last_advance: dict[int, tuple[float, int]] = {}

    def check_step(self, rank: int, step: int, time: float) -> Standstill | None:
        """Record the end of a rank's step at `time` [s]; return an error if the run would never end."""
        if not self._is_needed:
            return None
        since, first = self._last_advance.get(rank, (-1.0, 0))
        if time > since + self._min_advance:
            self._last_advance[rank] = time, step
        elif step - first >= self._max_steps:
            return Standstill(
                f"max_time never comes: rank {rank} has made {step - first} steps at {time:.9g} s of virtual time, for "
                "neither what it computes nor what it sends takes any; give compute a time, or say when to stop by "
                "max_steps or epochs"
            )
        return None
