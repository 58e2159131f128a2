"""The training runs of a plan, which are the runs of one sweep.

A *probe* only ranks settings: it may continue a shorter probe, and leaves out the clock of `timed_as`. Every listed
time comes from a *measurement*, a plain run of exactly the listed scenario, which the sweep retimes where possible.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError, first_line
from psgdsim.core.metrics.base import MetricCriterion
from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.meter import PlanProgress
from psgdsim.planning.methods import MethodVariant, TunedParameter, merge_settings
from psgdsim.planning.step_times import StepTimeCache
from psgdsim.report.compare.ranking import LEARNING_RATE_KEY
from psgdsim.report.metrics import metric_over
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.read import load_existing_runs
from psgdsim.runs.retiming import is_timing_independent
from psgdsim.runs.reused_run import ReusedRun
from psgdsim.runs.sweeps.plan import ScenarioSource, SweepJob, as_assignments, name_jobs, simulation_job
from psgdsim.runs.sweeps.table import read_record
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.privacy import noise_depends_on_rounds
from psgdsim.scenario.yaml.writer import as_yaml

LONG_STEP_WORK: Final = 0.4
"""A step of a long probe takes about this share of the time that a short run, including startup, needs per step."""

_CONSTANT_COMPUTE: Final = {"compute": "{kind: constant, time: 1 ms}"}
_UNTIMED: Final = {"timed_as": "null", **_CONSTANT_COMPUTE}
_FINAL_CHECKPOINT: Final = {"every": f"{10**9} steps", "keep": 1}


class TrialCost(NamedTuple):
    """The time [s] and the bytes sent."""

    time: float = math.inf
    bytes: float = math.inf


class AlgorithmChoice(NamedTuple):
    """The algorithm of a variant at one value of the axis.

    Attributes:
        name: the algorithm in words; empty if the variant's strategy has none.
        setting: the changes to the variant that select the algorithm.
        seconds: the time of a step in a long, undisturbed run; infinite if that is unknown [s].
        library_algorithm: the algorithm of the library that ships the variant, if that is another and slower.
        library_delay: the time that the library's algorithm adds to a step [s].
    """

    name: str = ""
    setting: Mapping[str, str] = {}
    seconds: float = math.inf
    library_algorithm: str = ""
    library_delay: float = 0.0


class SearchArm(NamedTuple):
    """A candidate: a variant with a learning rate, and values for the other tuned settings."""

    variant: MethodVariant
    rate: float
    knobs: tuple[tuple[TunedParameter, float], ...] = ()

    @property
    def name(self) -> str:
        """The variant and the values, in words."""
        return ", ".join([self.variant.name, f"rate {self.rate:g}", *(f"{knob.label} {x:g}" for knob, x in self.knobs)])


class Trial(NamedTuple):
    """An arm at one axis index, with one seed; `seed` is an offset from the scenario's seed."""

    arm: SearchArm
    place: int
    seed: int = 0


@dataclass(frozen=True)
class TrialResult:
    """The result of a trial's latest run.

    Attributes:
        steps: the steps so far; with `is_reached`, the steps to the target.
        merit: the best value of the metric, as in `MetricCriterion.merit`; minus infinity if the run failed.
        cost: the time and bytes of the run; infinite for a probe.
        run: the latest run; None after a failure.
        length: the `max_steps` of a measurement; 0 for a probe.
        gain: how much the merit has grown in the second half of the run.
    """

    steps: int = 0
    is_reached: bool = False
    merit: float = -math.inf
    cost: TrialCost = TrialCost()  # noqa: RUF009 - a named tuple is immutable
    run: StoredRun | None = None
    length: int = 0
    gain: float = 0.0

    @property
    def rank(self) -> tuple[float, float]:
        """A key that sorts trials of equal length, the best first."""
        return self.steps if self.is_reached else math.inf, -self.merit


class PlanRunStore:
    """The runs in a plan's folder; `run_jobs` runs the missing jobs and returns all jobs with folder names.

    Attributes:
        meter: shows the progress.
        step_times: times steps without a run.
        folders: the folder of each run so far, by job key.
        samples: the number of samples that gradients were computed on.
    """

    def __init__(
        self,
        folder: Path,
        run_jobs: Callable[[Sequence[SweepJob]], Sequence[SweepJob]],
        meter: PlanProgress | None = None,
    ) -> None:
        self.meter = meter or PlanProgress()
        self.step_times = StepTimeCache(folder)
        self._folder, self._run_jobs = folder, run_jobs
        self._jobs: dict[str, SweepJob] = {}
        self.folders: dict[str, Path] = {}
        self.samples = 0

    def add(self, jobs: Sequence[SweepJob], work: Sequence[float]) -> list[Path]:
        """Run jobs and return their folders; `work` has each job's work in the unit of `PlanProgress`."""
        self.meter.queue({job.key: units for job, units in zip(jobs, work, strict=True) if job.key not in self._jobs})
        self._jobs |= {job.key: job for job in jobs}
        self.folders = {
            job.key: self._folder / job.name for job in self._run_jobs([*name_jobs([*self._jobs.values()])])
        }
        self.meter.mark_rest_reused()
        return [self.folders[job.key] for job in jobs]


class TrialRunner:
    """Runs trials, and remembers the latest run of each.

    Args:
        source: the scenario.
        common: the overrides that all runs share.
        axis: the setting that the plan is made over.
        runs: the plan's runs.
        criterion: the metric of the target.
        steps: the scenario's number of steps. Longer runs stretch the decay of the learning rate accordingly.
        labels: further columns for these runs in the sweep's table.

    Attributes:
        errors: the first line of the error of each trial that failed.
        target: the value to reach.
        exchanges: a variant's algorithm at each value of the axis, if the plan has chosen one.
    """

    def __init__(
        self,
        source: ScenarioSource,
        common: Mapping[str, str],
        axis: PlanAxis,
        runs: PlanRunStore,
        criterion: MetricCriterion,
        steps: int,
        labels: Mapping[str, str] | None = None,
    ) -> None:
        self.source, self.common, self.axis, self.runs = source, dict(common), axis, runs
        self.criterion, self.steps, self._labels = criterion, steps, dict(labels or {})
        self.progress: dict[Trial, TrialResult] = {}
        self.errors: dict[Trial, str] = {}
        self.target = math.nan
        self.exchanges: dict[MethodVariant, Sequence[AlgorithmChoice]] = {}
        self._scenarios: dict[tuple[MethodVariant, int], Scenario] = {}

    def __getitem__(self, trial: Trial) -> TrialResult:
        return self.progress.get(trial, TrialResult())

    def set_target(self, target: float) -> None:
        """Set the target of all further runs, and forget the earlier trials."""
        self.common["target"], self.target = as_yaml({"metric": self.criterion.metric, "value": target}), target
        self.progress.clear()

    def changes(self, variant: MethodVariant, index: int) -> dict[str, str]:
        """Return the changes to the scenario for a variant at one value of the axis, before any tuning."""
        return merge_settings(self.common, variant.setting_at(index), self.axis.setting(index))

    def exchange(self, variant: MethodVariant, index: int) -> AlgorithmChoice:
        """Return a variant's algorithm at one value of the axis."""
        return self.exchanges[variant][index] if variant in self.exchanges else AlgorithmChoice()

    def step_times(self, variant: MethodVariant, settings: Iterable[tuple[int, Mapping[str, str]]]) -> list[float]:
        """Return the time of a variant's step for each index of the axis with further changes, without values [s]."""
        is_noisy = self.scenario(variant, 0).compute.kind == "measured"  # noise must not choose an algorithm
        fixed = {"target": "null", **(_CONSTANT_COMPUTE if is_noisy else {})}
        changes = (merge_settings(self.changes(variant, index), setting, fixed) for index, setting in settings)
        return self.runs.step_times.time_steps(self.source, changes)

    def period(self, variant: MethodVariant) -> int:
        """Return the steps of one of a variant's rounds."""
        return int(self.scenario(variant, 0).strategy.build().steps.period)

    def scenario(self, variant: MethodVariant, index: int) -> Scenario:
        """Return a variant's scenario at one value of the axis."""
        if (variant, index) not in self._scenarios:
            setting = self.changes(variant, index)
            self._scenarios[variant, index] = scenario.read(self.source, as_assignments(setting))
        return self._scenarios[variant, index]

    def trains_once(self, variant: MethodVariant, index: int) -> bool:
        """Whether the axis does not affect a variant's learning, so that one training serves all values."""
        return self.axis.is_timing and is_timing_independent(self.scenario(variant, index))

    def has_decay(self, variant: MethodVariant) -> bool:
        """Whether a variant's learning rate decays over a number of steps, which longer runs stretch."""
        return "total_steps" in self.schedule(variant)

    def schedule(self, variant: MethodVariant) -> Mapping[str, Any]:
        """Return the keys of the schedule of a variant's learning rate."""
        schedule = self.scenario(variant, 0).optimizer.parameters.get("schedule")
        return schedule.parameters if schedule else {}

    def setting(self, trial: Trial, length: int, *, is_probe: bool = False) -> dict[str, str]:
        """Return the changes to the scenario for a run of a trial."""
        arm = trial.arm
        keys = {
            LEARNING_RATE_KEY: as_yaml(arm.rate),
            **{knob.key: as_yaml(x) for knob, x in arm.knobs},
            "max_steps": str(length),
        }
        if length > self.steps and self.has_decay(arm.variant):
            total = self.schedule(arm.variant)["total_steps"] * length / self.steps
            keys["optimizer.schedule.total_steps"] = str(round(total))
        if not (is_probe and _can_probe_with_ring(self.scenario(arm.variant, trial.place))):
            keys |= self.exchange(arm.variant, trial.place).setting
        return merge_settings(
            self.common, {**arm.variant.setting_at(trial.place), **keys}, self.axis.setting(trial.place)
        )

    def probe(self, lengths: Mapping[Trial, int]) -> None:
        """Run each trial that has no measurement yet, until the target or a number of steps."""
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
            trial: self._build_job(trial, length, is_probe=is_probe)
            for trial, length in lengths.items()
            if trial not in self.errors
        }
        work = [max(1, LONG_STEP_WORK * lengths[trial] / self.steps) if is_probe else 1 for trial in jobs]
        for trial, folder in zip(jobs, self.runs.add([*jobs.values()], work) if jobs else (), strict=True):
            self.progress[trial] = self._read_result(trial, folder, 0 if is_probe else lengths[trial])

    def _build_job(self, trial: Trial, length: int, *, is_probe: bool) -> SweepJob:
        arm, before = trial.arm, None
        resolved = self.scenario(arm.variant, trial.place)
        setting = {"trace": "steps", **self.setting(trial, length, is_probe=is_probe)}
        if noise_depends_on_rounds(resolved):
            why = "a plan tries runs of several lengths"
            raise ScenarioError(f"{arm.variant.name}: strategy.privacy: expected noise, not epsilon: {why}")
        tuned = {key: setting[key] for key in (LEARNING_RATE_KEY, *(knob.key for knob, _ in arm.knobs))}
        labels = {"method": arm.variant.name, **tuned, **self.axis.setting(trial.place), "max_steps": str(length)}
        if is_probe and resolved.checkpoint is None and not self.has_decay(arm.variant):
            setting["checkpoint"] = as_yaml(_FINAL_CHECKPOINT | {"restart": not resolved.faults})
            before = self[trial].run
        if (
            is_probe
            and resolved.timed_as is not None
            and is_timing_independent(resolved)
            and resolved.strategy.build().models.shard is None
        ):
            setting, labels = merge_settings(setting, _UNTIMED), labels | {"timed_as": "null"}
        job = simulation_job(self.source, setting, labels | self._labels, trial.seed)
        source = None if before is None else before.folder
        may_skip = resolved.timed_as is not None  # a step of a large model has thousands of messages
        return job._replace(reused_run=ReusedRun(source, may_skip))

    def _read_result(self, trial: Trial, folder: Path, length: int) -> TrialResult:
        run = next(load_existing_runs([folder]), None)
        if run is not None and "values_from" not in run.summary:
            before = self[trial].run if "continued_from" in run.summary else None
            self.runs.samples += (run.summary.get("samples") or 0) - (before.summary["samples"] if before else 0)
        if run is None or run.summary["status"] != "completed":
            self.errors[trial] = _read_error(folder)
            return TrialResult()
        summary, steps = run.summary, run.summary["steps"]
        merit = self.merit(run)
        cost = TrialCost(summary["time_s"], summary["bytes"]["total"]) if length else TrialCost()
        gain = merit - self.merit(run, steps / 2)
        return TrialResult(steps, summary["ended_by"] == "target", merit, cost, run, length, gain)

    def merit(self, run: StoredRun, until: float = math.inf) -> float:
        """Return the best merit of a run's evaluations up to a step."""
        steps, values = metric_over(run, self.criterion.metric, "step")
        return max(map(self.criterion.merit, values[steps <= until].tolist()), default=-math.inf)


def _can_probe_with_ring(resolved: Scenario) -> bool:
    """Whether all algorithms give a ring's values but for rounding; a probe then keeps the ring's faster engine."""
    return resolved.strategy.parameters.get("algorithm") == "ring" and is_timing_independent(resolved)


def needless_keys(base: Scenario) -> list[str]:
    """Return the keys of a scenario that change no answer, but would keep measurements from being retimed."""
    if base.checkpoint is not None and (base.faults or base.checkpoint.has_rates):
        return []
    return ["checkpoint"]


def _read_error(folder: Path) -> str:
    record = read_record(folder)
    return first_line((record and record.error) or "it left no results")
