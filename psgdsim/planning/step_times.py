"""A cache of time-only step simulations in the plan's folder, so that a repeated plan gets further."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from psgdsim._version import __version__
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.file_list import DamagedFile, checked
from psgdsim.runs.results import write_listed
from psgdsim.runs.sweeps.plan import ScenarioSource, simulation_job
from psgdsim.scenario.sweep import Setting

CACHE_FILE: Final = "step_times.json"


class StepTimeCache:
    """Times the step of each scenario once; the file has the seconds by psgdsim's version and the fingerprint."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / CACHE_FILE
        self._seconds = _read_cache(self._file)

    def time_steps(self, source: ScenarioSource, settings: Iterable[Setting]) -> list[float]:
        """Return the time of a step with each setting [s]; infinite for a setting that the scenario refuses."""
        from psgdsim.sim.step_time import StepTimer

        timer = StepTimer()
        num_known = len(self._seconds)
        times = []
        for setting in settings:
            try:
                job = simulation_job(source, setting, {}, 0)
                if job.key not in self._seconds:
                    self._seconds[job.key] = timer(job.resolved).seconds
            except PsgdsimError:
                times.append(math.inf)
            else:
                times.append(self._seconds[job.key])
        if len(self._seconds) > num_known:
            write_listed(self._file, json.dumps({__version__: self._seconds}))
        return times


def _read_cache(file: Path) -> dict[str, float]:
    """Return the cached times; empty for a missing, damaged or other-version file, which only costs time."""
    try:
        return {key: float(seconds) for key, seconds in json.loads(checked(file).read_bytes())[__version__].items()}
    except (DamagedFile, OSError, ValueError, LookupError, TypeError, AttributeError):
        return {}
