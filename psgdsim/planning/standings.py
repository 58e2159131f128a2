"""The standings of a plan's methods at each value of the setting: who wins, by how much, and how surely."""

from __future__ import annotations

import itertools
import math
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean, geometric_mean
from typing import NamedTuple

from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.search import FINALIST_RATIO, TIE_RATIO, Objective, StepRatioBand
from psgdsim.report.compare.statistics import CONFIDENCE, paired_p_value


class CandidatePoint(NamedTuple):
    """A candidate's results at one axis value.

    Attributes:
        name: the method with its period or ratio, and its learning rate.
        setting: the overrides of the scenario that reproduce the first of `times`.
        times: the time to the target for each seed [s].
        nbytes: the bytes sent until then, for each seed.
        steps: the steps until then, for each seed.
        folders: the folder of each seed's run.
        wider: with `timed_as`, the steps of a wider small model; infinite if that run failed, None if not tried.
        compression: with `timed_as` and a codec, the compression ratios of the small and the large model.
        band: with `timed_as`, the steps in long runs. A band, if present, decides the candidate's rank.
        steady_seconds: with `timed_as` and a period, the time of a step in a long run [s].
        library: the library that ships the candidate; None for research code.
        algorithm: the all-reduce algorithm, in words; empty if there is none, or if the objective is bytes.
        library_algorithm: the library's algorithm, if that is slower.
        library_factor: the approximate slowdown with the library's algorithm.
    """

    name: str
    setting: Mapping[str, str]
    times: tuple[float, ...]
    nbytes: tuple[float, ...]
    steps: tuple[int, ...] = ()
    folders: tuple[Path, ...] = ()
    wider: float | None = None
    compression: tuple[float, ...] = ()
    band: StepRatioBand | None = None
    steady_seconds: float | None = None
    library: str | None = None
    algorithm: str = ""
    library_algorithm: str = ""
    library_factor: float = 1.0
    variant: str = ""
    """The name without the tuned values."""

    def of(self, objective: Objective) -> tuple[float, ...]:
        """Return the times or the bytes."""
        return self.times if objective == "time" else self.nbytes

    def per_step(self, objective: Objective) -> float:
        """Return the mean time [s] or bytes of a step."""
        if objective == "time" and self.steady_seconds:
            return self.steady_seconds
        return max(fmean(self.of(objective)), 1e-300) / fmean(self.steps)


class WinnerRange(NamedTuple):
    """The values of the setting, by index, at which one method wins."""

    method: str
    indices: range


@dataclass(frozen=True, repr=False)
class PlanStandings:
    """The numbers of a `Plan`, from which the text and the plot are made; `Plan` describes the attributes."""

    folder: Path
    target: str
    objective: Objective
    axis: PlanAxis
    points: tuple[Mapping[str, CandidatePoint], ...]
    baseline: str
    notes: tuple[str, ...] = ()
    samples: int = 0
    missed: tuple[Mapping[str, CandidatePoint], ...] = ()
    candidates: tuple[Mapping[str, CandidatePoint], ...] = ()
    is_timed: bool = False
    own: int = 0

    @property
    def ranges(self) -> list[WinnerRange]:
        """The winner of each range of the setting; the name is empty where no method reaches the target."""
        ranges, first = [], 0
        for method, same in itertools.groupby(next(iter(points), "") for points in self.points):
            ranges.append(WinnerRange(method, range(first, first := first + len(list(same)))))
        return ranges

    @property
    def crossovers(self) -> list[float]:
        """The number at which each range ends and the next begins; halfway on a logarithmic scale if unknown."""
        numbers, firsts = self.axis.numbers, [span.indices[0] for span in self.ranges[1:]]
        return [self.crossover(i) or math.sqrt(numbers[i - 1] * numbers[i]) for i in firsts] if numbers else []

    def crossover(self, index: int) -> float | None:
        """Return the axis position at which the winner at `index` overtakes the winner at `index - 1`.

        The result is None unless both methods win clearly, and reach the target at both values.
        """
        ends = index - 1, index
        if not (self.axis.numbers and all(self.points[i] and not self.undecided(i) for i in ends)):
            return None
        winners = [next(iter(self.points[i].values())).name for i in ends]
        known = [
            self.candidates[i] if self.candidates else {point.name: point for point in self.points[i].values()}
            for i in ends
        ]
        costs = [[self.cost(by_name.get(name), i) for name in winners] for by_name, i in zip(known, ends, strict=True)]
        return self.axis.between(index, costs) if math.isfinite(sum(map(sum, costs))) else None

    def mean(self, method: str, index: int) -> float:
        """Return a method's mean time or bytes to the target at one axis value; infinite for a missed target."""
        return self.cost(self.points[index].get(method), index)

    def cost(self, point: CandidatePoint | None, index: int, objective: Objective | None = None) -> float:
        """Return a candidate's mean time or bytes to the target; with a band, the cost in the band's middle."""
        objective, baseline = objective or self.objective, self.points[index].get(self.baseline)
        if point is None:
            return math.inf
        if point.band and baseline:
            return geometric_mean(point.band.ratios) * fmean(baseline.steps) * point.per_step(objective)
        return max(fmean(point.of(objective)), 1e-300)

    def shipped(self, index: int) -> CandidatePoint | None:
        """Return the best candidate that a library ships at one value of the setting, if any reaches the target."""
        points = [point for point in (self.candidates or self.points)[index].values() if point.library]
        return min(points, key=lambda point: self.library_cost(point, index), default=None)

    def library_cost(self, point: CandidatePoint, index: int) -> float:
        """Return a candidate's time or bytes to the target with the library's algorithm."""
        return self.cost(point, index) * point.library_factor

    def steps(self, method: str, index: int) -> tuple[float, float]:
        """Return the fewest and the most steps that the small models needed, as multiples of the baseline's.

        Without a band, the method's short runs count. If the method missed the target, the upper end is infinite.
        """
        baseline, point = self.points[index].get(self.baseline), self.point(method, index)
        unit, first = (fmean(baseline.steps), baseline.steps[0]) if baseline else (1, 1)
        if point.band and baseline:
            ratios = [*point.band.ratios]
        else:
            ratios = [fmean(point.steps) / unit, *([] if method in self.points[index] else [math.inf])]
        ratios += [] if point.wider is None else [point.wider / first]
        return min(ratios), max(ratios)

    def band(self, method: str, index: int) -> tuple[float, float]:
        """Return a method's least and most time or bytes to the target, from the fewest and the most steps."""
        baseline, point = self.points[index].get(self.baseline), self.point(method, index)
        scale = point.per_step(self.objective) * (fmean(baseline.steps) if baseline else 1)
        low, high = self.steps(method, index)
        return low * scale, high * scale

    def break_even(self, method: str, index: int, rival: str | None = None) -> float:
        """Return the multiple of a rival's steps, by default the baseline's, below which a method beats the rival."""
        other, cost = (self.point(name, index).per_step(self.objective) for name in (rival or self.baseline, method))
        return other / cost

    def point(self, method: str, index: int) -> CandidatePoint:
        """Return a method's best candidate at one value of the setting, even if it has missed the target."""
        return self.points[index].get(method) or self.missed[index][method]

    def methods(self, index: int) -> list[str]:
        """Return the methods that have run at one value of the setting, the best first."""
        return [*self.points[index], *(self.missed[index] if self.missed else ())]

    def undecided(self, index: int) -> list[str]:
        """Return the methods whose band reaches below the top of the leader's band; empty without `timed_as`."""
        if not (self.is_timed and self.points[index]):
            return []
        first, *others = self.methods(index)
        return [name for name in others if self.band(name, index)[0] < self.band(first, index)[1] * (1 - 1e-9)]

    def rivals(self, index: int) -> list[str]:
        """Return the methods that are statistically tied with the winner at one axis value."""
        winner, *others = self.points[index] or [""]
        return [method for method in others if self._is_close(winner, method, index)]

    def _is_close(self, winner: str, method: str, index: int) -> bool:
        ratio = self.mean(method, index) / self.mean(winner, index)
        if any(self.points[index][name].band for name in (winner, method)):  # its second length has a single seed
            return ratio <= FINALIST_RATIO
        if not TIE_RATIO < ratio <= FINALIST_RATIO:
            return ratio <= TIE_RATIO
        first, second = (self.points[index][name].of(self.objective) for name in (winner, method))
        first, second = first[: len(second)], second[: len(first)]  # the seeds that both have
        return not (fmean(first) < fmean(second) and paired_p_value(first, second) < 1 - CONFIDENCE)
