"""The simulated time of a scenario's step, for any number of workers and values of the unknowns."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.report.fidelity.job.unknowns import FitParameter
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.load import Source, read_with_data
from psgdsim.sim.step_time import StepTimer

Values = Mapping[FitParameter, float]

TIMING_OVERRIDES: Final = (
    "max_steps=1", "epochs=null", "max_time=null", "target_accuracy=null", "evaluate={every: null}", "checkpoint=null",
    "target=null", "changes=[]", "faults=[]", "trace=steps", "sweep=null",
)  # fmt: skip


def value_overrides(values: Values, digits: int = 4) -> list[str]:
    """Return the overrides that set the values."""
    return [override for unknown, value in values.items() for override in unknown.overrides(value, digits)]


class RowTimer:
    """Times the scenario of each row, and remembers the results."""

    def __init__(self, source: Source, overrides: Sequence[str]) -> None:
        _, self._settings = read_with_data(source, [*overrides, *TIMING_OVERRIDES])
        self._timer = StepTimer()
        self._scenario = scenario.read(self._settings)
        has_epochs = self._scenario.strategy.build().steps.has_epochs  # the data then sets the length of a round
        if self._scenario.timed_as is not None and not has_epochs:
            self._settings |= _large_model_settings(self._timer.experiment(self._scenario))
        data = scenario.read(self._settings).data
        self._has_only_ids = data.kind == "none" and data.partition.kind == "iid" and not has_epochs
        self._cache: dict[tuple[object, ...], float] = {}

    def __call__(self, workers: int, values: Values, digits: int = 9) -> float:
        """Return the mean time of a step in a long run [s], with values rounded to `digits`."""
        changes = value_overrides(values, digits)
        if (key := (workers, *changes)) not in self._cache:
            try:
                self._cache[key] = self._simulate(workers, changes)
            except ScenarioError as error:
                raise ScenarioError(f"the row with {workers} workers does not fit the scenario: {error}") from None
        return self._cache[key]

    def _simulate(self, workers: int, changes: Sequence[str]) -> float:
        settings = self._settings | {"world_size": workers}
        if self._has_only_ids:
            num_samples = self._scenario.global_batch_size or workers * (self._scenario.batch_size or 0)
            settings["data"] = {"kind": "none", "num_samples": num_samples}
        strategy = settings["strategy"]
        if isinstance(strategy, Mapping) and ((shard := strategy.get("shard") or {}).get("group") or 0) > workers:
            settings["strategy"] = {**strategy, "shard": {**shard, "group": workers}}  # a row of part of a group
        return self._timer(scenario.read(settings, changes)).seconds


def _large_model_settings(experiment: Experiment) -> dict[str, Any]:
    """Return keys that replace `timed_as` by the large model; the data may be too small for many workers."""
    large = experiment.large
    if large is None or large.tuning or experiment.task.optimizer.groups:
        return {}
    shape = {name: getattr(large, name) for name in ("parameters", "dtype", "layers", "width")}
    codec = {} if large.codec is None else {"codec": large.codec.document()}
    return {"timed_as": None, "model": {"kind": "sized", **shape}, "data": {"kind": "none"}, **codec}
