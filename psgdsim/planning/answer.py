"""The result of a plan, and the conversion of search results into the plan's points."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, TypeVar

from psgdsim.base.output.display import DisplayableResult, DisplayBlock, as_text
from psgdsim.base.output.terminal import TextLayout
from psgdsim.planning import figure, text
from psgdsim.planning.large_models import compression_ratios
from psgdsim.planning.libraries import library_name
from psgdsim.planning.search import MethodSearch
from psgdsim.planning.standings import CandidatePoint, PlanStandings
from psgdsim.planning.trials import SearchArm, Trial
from psgdsim.report.compare.plans import PlanListing
from psgdsim.report.results import SweepResult

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_Value = TypeVar("_Value")


@dataclass(frozen=True, repr=False)
class PlanRuns(SweepResult):
    """The runs and the answer of one plan, whatever later plans write to the same folder."""

    listing: PlanListing | None = None


@dataclass(frozen=True, repr=False)
class Plan(PlanStandings, DisplayableResult):
    """The methods that reach a target first. Prints as the answer, and is accepted in place of a folder.

    Attributes:
        folder: the sweep's folder, with `plan.csv`, `plan.svg`, `plan.pdf` and `winner.yaml`.
        target: the metric and its value, in words.
        objective: `time` or `bytes`.
        axis: the setting and its values.
        points: for each value of the setting, the methods that reach the target, the best first.
        baseline: the method that the others are compared with.
        notes: remarks on assumptions, omitted methods and the budget.
        samples: the number of samples that gradients were computed on.
        missed: for each value of the setting, the methods that do not reach the target, with the costs at the end of
            the run.
        candidates: for each value of the setting, all candidates that reach the target, by name.
        is_timed: whether the scenario has `timed_as`, so that steps are estimated from a small model.
        own: the index of the value that is closest to the scenario's value.
    """

    _runs: os.PathLike[str] | None = field(default=None, compare=False)

    @property
    def sources(self) -> tuple[os.PathLike[str]]:
        """The plan's runs, for `compare` and `plot`, even if a later plan has reused the folder."""
        return (self.folder if self._runs is None else self._runs,)

    def plot(self, ax: Axes | None = None) -> Axes:
        """Draw each method's time or bytes to the target over the setting, with the crossovers."""
        return figure.draw(self, ax)

    def text(self, page: TextLayout) -> str:
        """Return the answer as text for a terminal or a file; `plan.txt` and `notes` have all notes."""
        return as_text(text.brief_blocks(self), page)

    def _display_blocks(self) -> Iterable[DisplayBlock]:
        return text.brief_blocks(self)

    def __fspath__(self) -> str:
        return os.fspath(self.folder)


def reached_points(search: MethodSearch, index: int) -> Iterator[tuple[str, CandidatePoint]]:
    """Yield the method and the point of each arm that reaches the target at one value, the best first."""
    for arm in search.ranking(index):
        yield arm.variant.method, _build_point(search, arm, index)


def missed_points(search: MethodSearch, index: int) -> dict[str, CandidatePoint]:
    """Return the closest arm's point for each method that missed the target at one axis value."""
    reached = {arm.variant.method for arm in search.ranking(index)}
    trials = [Trial(arm, index) for arm in search.arms(index) if arm.variant.method not in reached]
    closest = first_per_method(
        (trial.arm.variant.method, trial.arm) for trial in search.tuning.best(trials, len(trials))
    )
    return {method: _build_point(search, arm, index) for method, arm in closest.items()}


def first_per_method(pairs: Iterable[tuple[str, _Value]]) -> dict[str, _Value]:
    """Return the first value of each method, in input order."""
    firsts: dict[str, _Value] = {}
    for method, value in pairs:
        firsts.setdefault(method, value)
    return firsts


def _build_point(search: MethodSearch, arm: SearchArm, index: int) -> CandidatePoint:
    seeds = search.seed_results(arm, index)
    runs = [(*seed.cost, seed.steps, seed.run.folder) for seed in seeds if seed.run]
    times, nbytes, steps, folders = zip(*runs, strict=True)
    setting = search.trials.setting(Trial(arm, index), seeds[0].length)
    exchange = search.trials.exchange(arm.variant, index)
    return CandidatePoint(
        arm.name,
        setting,
        times,
        nbytes,
        steps,
        folders,
        wider=_wider_steps(search, arm, index),
        compression=compression_ratios(seeds[0].run),
        band=search.band(arm, index),
        steady_seconds=search.steady_seconds(arm, index),
        library=library_name(search.trials.scenario(arm.variant, index)),
        algorithm=exchange.name,
        library_algorithm=exchange.library_algorithm,
        variant=arm.variant.name,
        library_factor=search.library_factor(arm, index),
    )


def _wider_steps(search: MethodSearch, arm: SearchArm, index: int) -> float | None:
    band = search.band(arm, index)
    if band is None or band.wider is None:
        return None
    baseline = search.best(search.variants[0].method, index)
    return None if baseline is None else band.wider * search.trials[Trial(baseline, index)].steps
