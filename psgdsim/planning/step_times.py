"""A cache of time-only step simulations in the plan's folder, so that a repeated plan gets further."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from psgdsim._version import __version__
from psgdsim.base.errors import Interrupted, PsgdsimError
from psgdsim.runs.results import write_text
from psgdsim.runs.sweeps.plan import Source, job_of
from psgdsim.scenario.sweep import Setting

FILE: Final = "step_times.json"


class StepTimes:
    """Times the step of each scenario once; the file has the seconds by psgdsim's version and the fingerprint."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / FILE
        self._known = _read(self._file)

    def of(self, source: Source, settings: Iterable[Setting]) -> list[float]:
        """Return the time of a step with each setting [s]; infinite where the scenario refuses it."""
        from psgdsim.sim.step_time import StepTimer

        timer = StepTimer()
        num_known = len(self._known)
        found = []
        for setting in settings:
            try:
                job = job_of(source, setting, {}, 0)
                if job.key not in self._known:
                    self._known[job.key] = timer(job.resolved).seconds
            except Interrupted:
                raise
            except PsgdsimError:
                found.append(math.inf)
            else:
                found.append(self._known[job.key])
        if len(self._known) > num_known:
            write_text(self._file, json.dumps({__version__: self._known}))
        return found


def _read(file: Path) -> dict[str, float]:
    """Return the times in a file; none if it is missing, damaged or of another version, which only costs time."""
    try:
        return {key: float(seconds) for key, seconds in json.loads(file.read_bytes())[__version__].items()}
    except (OSError, ValueError, LookupError, TypeError, AttributeError):
        return {}
