"""The training runs of a plan, which are the runs of one sweep.

A *probe* only ranks settings: it may continue a shorter one, and leaves out the clock of `timed_as`. Every listed time
is that of a *measurement*, a plain run of exactly the listed scenario, which the sweep retimes where it can.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim import scenario
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.core.metrics.base import Criterion
from psgdsim.planning.axis import Axis
from psgdsim.planning.meter import Meter
from psgdsim.planning.methods import Knob, Variant, merged
from psgdsim.planning.step_times import StepTimes
from psgdsim.report.compare.ranking import RATE
from psgdsim.report.metrics import metric_over
from psgdsim.runs.head_start import HeadStart
from psgdsim.runs.results import StoredRun, load_run
from psgdsim.runs.retiming import is_time_free
from psgdsim.runs.sweeps.plan import Job, Source, as_assignments, job_of, named
from psgdsim.runs.sweeps.table import read_records
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.privacy import has_noise_for_length
from psgdsim.scenario.yaml.writer import as_yaml

LONG_WORK: Final = 0.4
"""A step of a long probe takes about this share of the time that a short run, with its start, needs per step."""

_CONSTANT: Final = {"compute": "{kind: constant, time: 1 ms}"}
_UNTIMED: Final = {"timed_as": "null", **_CONSTANT}
_SAVED: Final = {"every": f"{10**9} steps", "keep": 1}


class Cost(NamedTuple):
    """The time [s] and the bytes sent."""

    time: float = math.inf
    bytes: float = math.inf


class Exchange(NamedTuple):
    """The algorithm of a variant at one value of the axis.

    Attributes:
        name: in words; empty if its strategy has none.
        setting: the changes to the variant that select it.
        seconds: the time of a step in a long, undisturbed run; infinite if that is unknown [s].
        library_algorithm: the algorithm of the library that ships the variant, if that is another and slower.
        library_delay: the time that the library's algorithm adds to a step [s].
    """

    name: str = ""
    setting: Mapping[str, str] = {}
    seconds: float = math.inf
    library_algorithm: str = ""
    library_delay: float = 0.0


class Arm(NamedTuple):
    """A candidate: a variant with a learning rate, and values for its other tuned settings."""

    variant: Variant
    rate: float
    knobs: tuple[tuple[Knob, float], ...] = ()

    @property
    def name(self) -> str:
        """The variant and the values, in words."""
        return ", ".join([self.variant.name, f"rate {self.rate:g}", *(f"{knob.label} {x:g}" for knob, x in self.knobs)])


class Trial(NamedTuple):
    """An arm at one value of the axis, by its index, with one seed; `seed` counts from the scenario's own."""

    arm: Arm
    place: int
    seed: int = 0


@dataclass(frozen=True)
class Progress:
    """The result of a trial's latest run.

    Attributes:
        steps: the steps so far; with `is_reached`, those to the target.
        merit: the best value of the metric, as in `Criterion.merit`; minus infinity if the run failed.
        cost: the time and bytes of the run; infinite for a probe.
        run: the latest run; None if it failed.
        length: the `max_steps` of a measurement; 0 for a probe.
        gain: how much the merit has grown in the second half of the run.
    """

    steps: int = 0
    is_reached: bool = False
    merit: float = -math.inf
    cost: Cost = Cost()  # noqa: RUF009 - a named tuple is immutable
    run: StoredRun | None = None
    length: int = 0
    gain: float = 0.0

    @property
    def rank(self) -> tuple[float, float]:
        """A key that sorts trials of equal length, the best first."""
        return self.steps if self.is_reached else math.inf, -self.merit


class Runs:
    """The runs in a plan's folder; `run_jobs` runs the missing jobs and returns all jobs with folder names.

    Attributes:
        meter: shows the progress.
        step_times: times steps without a run.
        folders: the folder of each run so far, by job key.
        samples: the number of samples that gradients were computed on.
    """

    def __init__(
        self, folder: Path, run_jobs: Callable[[Sequence[Job]], Sequence[Job]], meter: Meter | None = None
    ) -> None:
        self.meter = meter or Meter()
        self.step_times = StepTimes(folder)
        self._folder, self._run_jobs = folder, run_jobs
        self._jobs: dict[str, Job] = {}
        self.folders: dict[str, Path] = {}
        self.samples = 0

    def add(self, jobs: Sequence[Job], work: Sequence[float]) -> list[Path]:
        """Run jobs and return their folders; `work` has each job's work in the unit of `PlanProgress`."""
        self.meter.queue({job.key: each for job, each in zip(jobs, work, strict=True) if job.key not in self._jobs})
        self._jobs |= {job.key: job for job in jobs}
        self.folders = {job.key: self._folder / job.name for job in self._run_jobs([*named([*self._jobs.values()])])}
        self.meter.reuse_rest()
        return [self.folders[job.key] for job in jobs]


class Trials:
    """Runs trials, and remembers the latest run of each.

    Args:
        source: the scenario.
        common: the overrides that all runs share.
        axis: the setting that the plan is made over.
        runs: the plan's runs.
        criterion: the metric of the target.
        steps: the scenario's own number of steps. Longer runs stretch the decay of the learning rate with them.
        labels: further columns for these runs in the sweep's table.

    Attributes:
        errors: the first line of the error of each trial that failed.
        target: the value to reach.
        exchanges: a variant's algorithm at each value of the axis, if the plan has chosen one.
    """

    def __init__(
        self,
        source: Source,
        common: Mapping[str, str],
        axis: Axis,
        runs: Runs,
        criterion: Criterion,
        steps: int,
        labels: Mapping[str, str] | None = None,
    ) -> None:
        self.source, self.common, self.axis, self.runs = source, dict(common), axis, runs
        self.criterion, self.steps, self._labels = criterion, steps, dict(labels or {})
        self.progress: dict[Trial, Progress] = {}
        self.errors: dict[Trial, str] = {}
        self.target = math.nan
        self.exchanges: dict[Variant, Sequence[Exchange]] = {}
        self._scenarios: dict[tuple[Variant, int], Scenario] = {}

    def __getitem__(self, trial: Trial) -> Progress:
        return self.progress.get(trial, Progress())

    def aim(self, target: float) -> None:
        """Set the target of all further runs, and forget the earlier trials."""
        self.common["target"], self.target = as_yaml({"metric": self.criterion.metric, "value": target}), target
        self.progress.clear()

    def changes(self, variant: Variant, index: int) -> dict[str, str]:
        """Return the changes to the scenario for a variant at one value of the axis, before any tuning."""
        return merged(self.common, variant.setting_at(index), self.axis.setting(index))

    def exchange(self, variant: Variant, index: int) -> Exchange:
        """Return a variant's algorithm at one value of the axis."""
        return self.exchanges[variant][index] if variant in self.exchanges else Exchange()

    def step_times(self, variant: Variant, settings: Iterable[tuple[int, Mapping[str, str]]]) -> list[float]:
        """Return the time of a variant's step for each index of the axis with further changes, without values [s]."""
        is_noisy = self.scenario(variant, 0).compute.kind == "measured"  # noise must not choose an algorithm
        fixed = {"target": "null", **(_CONSTANT if is_noisy else {})}
        changes = (merged(self.changes(variant, index), setting, fixed) for index, setting in settings)
        return self.runs.step_times.of(self.source, changes)

    def period(self, variant: Variant) -> int:
        """Return the steps of one of a variant's rounds."""
        return int(self.scenario(variant, 0).strategy.build().steps.period)

    def scenario(self, variant: Variant, index: int) -> Scenario:
        """Return a variant's scenario at one value of the axis."""
        if (variant, index) not in self._scenarios:
            setting = self.changes(variant, index)
            self._scenarios[variant, index] = scenario.read(self.source, as_assignments(setting))
        return self._scenarios[variant, index]

    def learns_alike(self, variant: Variant, index: int) -> bool:
        """Whether the axis does not affect a variant's learning, so that one training serves all values."""
        return self.axis.is_timing and is_time_free(self.scenario(variant, index))

    def has_decay(self, variant: Variant) -> bool:
        """Whether a variant's learning rate decays over a number of steps, which longer runs stretch."""
        return "total_steps" in self.schedule(variant)

    def schedule(self, variant: Variant) -> Mapping[str, Any]:
        """Return the keys of the schedule of a variant's learning rate."""
        schedule = self.scenario(variant, 0).optimizer.parameters.get("schedule")
        return schedule.parameters if schedule else {}

    def setting(self, trial: Trial, length: int, *, is_probe: bool = False) -> dict[str, str]:
        """Return the changes to the scenario for a run of a trial."""
        arm = trial.arm
        own = {RATE: as_yaml(arm.rate), **{knob.key: as_yaml(x) for knob, x in arm.knobs}, "max_steps": str(length)}
        if length > self.steps and self.has_decay(arm.variant):
            total = self.schedule(arm.variant)["total_steps"] * length / self.steps
            own["optimizer.schedule.total_steps"] = str(round(total))
        if not (is_probe and _sums_alike(self.scenario(arm.variant, trial.place))):
            own |= self.exchange(arm.variant, trial.place).setting
        return merged(self.common, {**arm.variant.setting_at(trial.place), **own}, self.axis.setting(trial.place))

    def probe(self, lengths: Mapping[Trial, int]) -> None:
        """Run trials until the target or a number of steps, unless they have been measured."""
        todo = {trial: length for trial, length in lengths.items() if not self[trial].length}
        todo = {
            trial: length for trial, length in todo.items() if not self[trial].is_reached and self[trial].steps < length
        }
        self._run(todo, is_probe=True)

    def measure(self, lengths: Mapping[Trial, int]) -> None:
        """Measure trials with the given `max_steps`, unless a measurement was as long or reached the target."""
        todo = {trial: length for trial, length in lengths.items() if self[trial].length < length}
        self._run(
            {trial: length for trial, length in todo.items() if not (self[trial].length and self[trial].is_reached)},
            is_probe=False,
        )

    def _run(self, lengths: Mapping[Trial, int], *, is_probe: bool) -> None:
        jobs = {
            trial: self._job(trial, length, is_probe=is_probe)
            for trial, length in lengths.items()
            if trial not in self.errors
        }
        work = [max(1, LONG_WORK * lengths[trial] / self.steps) if is_probe else 1 for trial in jobs]
        for trial, folder in zip(jobs, self.runs.add([*jobs.values()], work) if jobs else (), strict=True):
            self.progress[trial] = self._read(trial, folder, 0 if is_probe else lengths[trial])

    def _job(self, trial: Trial, length: int, *, is_probe: bool) -> Job:
        arm, before = trial.arm, None
        own = self.scenario(arm.variant, trial.place)
        setting = {"trace": "steps", **self.setting(trial, length, is_probe=is_probe)}
        if has_noise_for_length(own):
            why = "a plan tries runs of several lengths"
            raise ScenarioError(f"{arm.variant.name}: strategy.privacy: expected noise, not epsilon: {why}")
        tuned = {key: setting[key] for key in (RATE, *(knob.key for knob, _ in arm.knobs))}
        shown = {"method": arm.variant.name, **tuned, **self.axis.setting(trial.place), "max_steps": str(length)}
        if is_probe and own.checkpoint is None and not self.has_decay(arm.variant):
            setting["checkpoint"], before = as_yaml(_SAVED | {"restart": not own.faults}), self[trial].run
        if is_probe and own.timed_as is not None and is_time_free(own) and own.strategy.build().models.shard is None:
            setting, shown = merged(setting, _UNTIMED), shown | {"timed_as": "null"}
        job = job_of(self.source, setting, shown | self._labels, trial.seed)
        source = None if before is None else before.folder
        may_skip = own.timed_as is not None  # a step of a large model has thousands of messages
        return job._replace(head_start=HeadStart(source, may_skip))

    def _read(self, trial: Trial, folder: Path, length: int) -> Progress:
        try:
            run = load_run(folder)
        except PsgdsimError:
            run = None
        if run is not None and "values_from" not in run.summary:
            before = self[trial].run if "continued_from" in run.summary else None
            self.runs.samples += (run.summary.get("samples") or 0) - (before.summary["samples"] if before else 0)
        if run is None or run.summary["status"] != "completed":
            self.errors[trial] = _error_in(folder)
            return Progress()
        summary, steps = run.summary, run.summary["steps"]
        merit, cost = self.merit(run), Cost(summary["time_s"], summary["bytes"]["total"]) if length else Cost()
        gain = merit - self.merit(run, steps / 2)
        return Progress(steps, summary["ended_by"] == "target", merit, cost, run, length, gain)

    def merit(self, run: StoredRun, until: float = math.inf) -> float:
        """Return the best merit of a run's evaluations up to a step."""
        steps, values = metric_over(run, self.criterion.metric, "step")
        return max(map(self.criterion.merit, values[steps <= until].tolist()), default=-math.inf)


def _sums_alike(own: Scenario) -> bool:
    """Whether all algorithms give a ring's values but for rounding; a probe then keeps the ring's faster engine."""
    return own.strategy.parameters.get("algorithm") == "ring" and is_time_free(own)


def needless_keys(base: Scenario) -> list[str]:
    """Return the keys of a scenario that change no answer, but would keep its measurements from being retimed."""
    if base.checkpoint is not None and (base.faults or base.checkpoint.write_rate):
        return []
    return ["checkpoint"]


def _error_in(folder: Path) -> str:
    record = next((each for each in read_records(folder.parent) if each.folder == folder), None)
    return ((record and record.error) or "it left no results").partition("\n")[0]
