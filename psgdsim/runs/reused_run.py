"""Reuse of a finished run within a sweep: the first steps, all values by retiming, or the clock.

Sweeps, sweep workers and `execute` pass a `ReusedRun` and a `TaskCache` along as opaque objects.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from psgdsim.base.user_code.outside_inputs import OpenedFiles
from psgdsim.core.trace import Outcome, RunJournal
from psgdsim.runs.results.identity import CODE_PREFIXES, RunIdentity
from psgdsim.runs.retiming import retime
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.compute import Clock
from psgdsim.scenario.experiment import Experiment, retime_experiment
from psgdsim.scenario.non_defaults import non_default_settings
from psgdsim.scenario.reading import script_files
from psgdsim.scenario.schema import TIME_KEYS

if TYPE_CHECKING:
    from psgdsim.sim.other_rates import KeptRun
    from psgdsim.sim.values.shapes import ShapeBackend


class ReusedRun(NamedTuple):
    """The finished run whose work a new run reuses, if any.

    Attributes:
        source: the folder of a run with the same values; or, for a run with checkpoints, with the same first steps.
        may_skip: as in `retime`.
        clock: the `clock_key` that the run shares with others of the sweep; empty if there are none.
    """

    source: Path | None = None
    may_skip: bool = False
    clock: str = ""

    def document(self) -> dict[str, Any]:
        """Return the fields as JSON data, for a process that may have another working directory."""
        source = None if self.source is None else str(self.source.resolve())
        return {"source": source, "may_skip": self.may_skip, "clock": self.clock}

    @classmethod
    def from_document(cls, document: Mapping[str, Any] | None) -> ReusedRun:
        """Parse the result of `document`; None means that no run is reused."""
        if document is None:
            return cls()
        return cls(document["source"] and Path(document["source"]), document["may_skip"], document["clock"])

    def kept_run(self, experiment: Experiment, cache: TaskCache | None) -> KeptRun | None:
        """Return the place where this worker keeps the run for other learning rates; None if there are none."""
        return None if cache is None else cache.kept_run(experiment.scenario, is_wanted=bool(self.clock))

    def retimed_outcome(self, experiment: Experiment, journal: RunJournal, cache: TaskCache | None) -> Outcome | None:
        """Return an experiment's outcome with the values of `source`; None if the values must be computed."""
        if self.source is None:
            return None
        cache = cache or TaskCache()
        shapes = cache.take_shapes()
        outcome = retime(experiment, self.source, journal, shapes, may_skip=self.may_skip)
        if outcome is not None:
            cache.store(self.source, experiment, shapes)
        return outcome


class TaskCache:
    """What a sweep's worker keeps of its previous run: the tape, or the task, whose loading takes longer than retiming.

    Attributes:
        opened_files: the files of all of the worker's runs, because the user's code may cache what it has read.
    """

    def __init__(self) -> None:
        self.opened_files = OpenedFiles()
        self._cached: _CachedTask | None = None
        self._kept: dict[str, KeptRun] = {}

    def kept_run(self, scenario: Scenario, *, is_wanted: bool) -> KeptRun | None:
        """Return the run kept for a built scenario's clock, which may have been measured; forget any other."""
        from psgdsim.sim.other_rates import KeptRun

        key = clock_key(scenario.model_dump(mode="json"))
        self._kept = {key: self._kept.get(key) or KeptRun()} if is_wanted else {}
        return self._kept.get(key)

    def experiment(self, scenario: Scenario, source: Path | None, clock: Clock) -> Experiment | None:
        """Return an experiment with the cached task if the values match; otherwise clear the cache."""
        cached = self._cached
        if (
            cached
            and cached.source == source
            and untimed_settings(cached.experiment.scenario) == untimed_settings(scenario)
        ):
            return retime_experiment(cached.experiment, scenario, clock)
        self._cached = None
        return None

    def take_shapes(self) -> ShapeBackend:
        """Return the cached traces and clear the cache: if retiming fails, the task trains and may gain state."""
        from psgdsim.sim.values.shapes import ShapeBackend

        cached = self._cached
        self._cached = None
        return ShapeBackend() if cached is None else cached.shapes

    def store(self, source: Path, experiment: Experiment, shapes: ShapeBackend) -> None:
        """Cache the task of a run that reused the values of `source`."""
        self._cached = _CachedTask(source, experiment, shapes)


class _CachedTask(NamedTuple):
    source: Path
    experiment: Experiment
    shapes: ShapeBackend


def clock_key(settings: Mapping[str, Any]) -> str:
    """Return a hash of a whole scenario, given as plain data, that leaves out the learning rate."""
    optimizer = {**(settings.get("optimizer") or {}), "learning_rate": None}
    return hashlib.sha256(json.dumps({**settings, "optimizer": optimizer}).encode()).hexdigest()


def untimed_settings(scenario: Scenario) -> dict[str, Any]:
    """Return a scenario's non-default settings, except `TIME_KEYS`."""
    return {name: value for name, value in non_default_settings(scenario).items() if name not in TIME_KEYS}


def values_key(untimed: Mapping[str, Any], identity: RunIdentity) -> str:
    """Return the key of the values, given `Workload.value_settings`; files that only the clock reads do not count."""
    text = json.dumps(untimed)
    is_read = {
        name: name.startswith((*CODE_PREFIXES, script_files.PREFIX)) or json.dumps(name) in text
        for name in identity.inputs
    }
    inputs = {name: digest for name, digest in identity.inputs.items() if is_read[name]}
    return replace(identity, settings=untimed, inputs=inputs).key
