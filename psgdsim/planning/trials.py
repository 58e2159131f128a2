"""The training runs of a plan, which are the runs of one sweep."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from psgdsim import scenario
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.core.metrics.base import Criterion
from psgdsim.planning.axis import Axis
from psgdsim.planning.clock import Cost
from psgdsim.planning.methods import Variant, merged
from psgdsim.report.compare.ranking import RATE
from psgdsim.report.metrics import metric_over
from psgdsim.runs.results import RunResult, load_run
from psgdsim.runs.sweeps.plan import Job, Source, as_assignments, job_of, named
from psgdsim.runs.sweeps.table import read_records
from psgdsim.scenario.privacy import has_noise_for_length
from psgdsim.scenario.sweep import as_yaml

_UNTIMED: Final = {"timed_as": "null", "compute": "{kind: constant, time: 1 ms}"}


class Arm(NamedTuple):
    """A candidate: a variant with a learning rate."""

    variant: Variant
    rate: float

    @property
    def name(self) -> str:
        """The variant and the rate, in words."""
        return f"{self.variant.name}, rate {self.rate:g}"


class Trial(NamedTuple):
    """An arm at one value of the axis, by its index, with one seed; `seed` counts from the scenario's own."""

    arm: Arm
    place: int
    seed: int = 0


@dataclass(frozen=True)
class Progress:
    """How far a trial has come.

    Attributes:
        steps: the steps so far; with `is_reached`, those to the target.
        merit: the best value of the metric, as in `Criterion.merit`; minus infinity if the run failed.
        cost: of those steps in the trial's own scenario.
        run: its latest run, unless that failed.
    """

    steps: int = 0
    is_reached: bool = False
    merit: float = -math.inf
    cost: Cost = Cost()  # noqa: RUF009 - a named tuple is immutable
    run: RunResult | None = None

    @property
    def rank(self) -> tuple[float, float]:
        """A key that sorts trials of equal length, the best first."""
        return self.steps if self.is_reached else math.inf, -self.merit


class Trials:
    """Runs trials up to a number of steps, continuing from their checkpoints.

    Args:
        source: the scenario.
        common: the changes to it that all runs have.
        axis: the setting that the plan is made over.
        folder: the sweep's folder.
        run_jobs: runs those of the jobs that are not in the folder yet, and returns all with their folders' names.

    Attributes:
        samples: the number of samples that gradients were computed on.
        folders: the folders of all runs so far.
        errors: the first line of the error of each trial that failed.
        untimed: the variants that train without the clock of `timed_as`, which would double the work.
    """

    def __init__(
        self,
        source: Source,
        common: Mapping[str, str],
        axis: Axis,
        folder: Path,
        run_jobs: Callable[[Sequence[Job]], Sequence[Job]],
    ) -> None:
        self.source, self.common, self.axis, self._folder, self._run_jobs = source, dict(common), axis, folder, run_jobs
        self.progress: dict[Trial, Progress] = {}
        self.errors: dict[Trial, str] = {}
        self.untimed: set[Variant] = set()
        self.samples = 0
        self.folders: list[Path] = []
        self._jobs: dict[str, Job] = {}

    @property
    def num_runs(self) -> int:
        """The number of runs so far."""
        return len(self._jobs)

    def setting(self, trial: Trial) -> dict[str, str]:
        """Return the changes to the scenario for a trial."""
        own = {**trial.arm.variant.setting, RATE: as_yaml(trial.arm.rate)}
        return merged(self.common, own, self.axis.setting(trial.place))

    def advance(self, lengths: Mapping[Trial, int], criterion: Criterion, *, is_final: bool = False) -> None:
        """Run trials until the target or a number of steps; `is_final` says that they need no checkpoint."""
        todo = {
            trial: self._job(trial, steps, is_final=is_final)
            for trial, steps in lengths.items()
            if trial not in self.errors and not self[trial].is_reached and self[trial].steps < steps
        }
        if not todo:
            return
        self._jobs |= {job.key: job for job in todo.values()}
        names = {job.key: job.name for job in self._run_jobs([*named([*self._jobs.values()])])}
        self.folders = [self._folder / name for name in names.values()]
        for trial, job in todo.items():
            self._read(trial, self._folder / names[job.key], criterion)

    def __getitem__(self, trial: Trial) -> Progress:
        return self.progress.get(trial, Progress())

    def aim(self, target: str, max_steps: int) -> None:
        """Give all further runs a target, as YAML, and forget the trials without it."""
        self.common |= {"target": target, "max_steps": str(max_steps)}
        self.progress.clear()

    def _job(self, trial: Trial, steps: int, *, is_final: bool) -> Job:
        before = self[trial].run
        saved = None if is_final and before is None else {"every": f"{10**9} steps", "keep": 1, "restart": False}
        variant = trial.arm.variant
        setting = {"trace": "steps", **self.setting(trial), "max_steps": str(steps), "checkpoint": as_yaml(saved)}
        if setting["trace"] == "off":  # `Clocks` needs the bytes of each step
            setting["trace"] = "steps"
        shown = {"method": variant.name, RATE: setting[RATE], **self.axis.setting(trial.place), "max_steps": str(steps)}
        if variant in self.untimed:
            setting, shown = merged(setting, _UNTIMED), shown | {"timed_as": "null"}
        if has_noise_for_length(scenario.read(self.source, as_assignments(setting))):
            raise ScenarioError(
                f"{variant.name}: strategy.privacy: expected noise, not epsilon: a plan tries runs of several lengths"
            )
        job = job_of(self.source, setting, shown, trial.seed)
        return job._replace(source=None if before is None else before.folder)

    def _read(self, trial: Trial, folder: Path, criterion: Criterion) -> None:
        before = self[trial].run
        try:
            run = load_run(folder)
        except PsgdsimError:
            self.errors[trial], self.progress[trial] = _error_in(folder), Progress()
            return
        summary = run.summary
        is_continued = before is not None and "continued_from" in summary
        self.samples += (summary.get("samples") or 0) - (before.summary["samples"] if before and is_continued else 0)
        if summary["status"] != "completed":
            self.errors[trial], self.progress[trial] = _error_in(folder), Progress()
            return
        merit = max(map(criterion.merit, metric_over(run, criterion.metric, "step")[1].tolist()), default=-math.inf)
        cost = Cost(summary["time_s"], summary["bytes"]["total"])
        self.progress[trial] = Progress(summary["steps"], summary["ended_by"] == "target", merit, cost, run)


def _error_in(folder: Path) -> str:
    record = next((each for each in read_records(folder.parent) if each.folder == folder), None)
    return ((record and record.error) or "it left no results").partition("\n")[0]
