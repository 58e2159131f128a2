"""The result of a plan: the winner for each range of the setting, and its text."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, Final, NamedTuple

from psgdsim.planning.axis import Axis
from psgdsim.planning.search import CLOSE, Objective, Search
from psgdsim.planning.trials import Arm
from psgdsim.report.compare.statistics import CONFIDENCE, paired_chance

if TYPE_CHECKING:
    from matplotlib.axes import Axes

TIE: Final = 1.05
"""Means within this factor are too close to call, whatever the seeds say."""


class Point(NamedTuple):
    """A method's best candidate at one value of the setting.

    Attributes:
        name: the method with its period or ratio, and its learning rate.
        setting: its changes to the scenario.
        times: the time to the target for each seed [s].
        nbytes: the bytes sent until then, for each seed.
    """

    name: str
    setting: Mapping[str, str]
    times: tuple[float, ...]
    nbytes: tuple[float, ...]

    def of(self, objective: Objective) -> tuple[float, ...]:
        """Return the times or the bytes."""
        return self.times if objective == "time" else self.nbytes


class Range(NamedTuple):
    """The values of the setting, by index, at which one method wins."""

    method: str
    indices: range


@dataclass(frozen=True)
class Plan:
    """The methods that reach a target first; printing it gives the answer in words.

    Attributes:
        folder: the sweep's folder, with `plan.csv`, `plan.svg`, `plan.pdf` and `winner.yaml`.
        target: the metric and its value, in words.
        objective: `time` or `bytes`.
        axis: the setting and its values.
        points: for each value of the setting, the methods that reach the target, the best first.
        baseline: the method that the others are compared with.
        notes: what was guessed, left out or cut short.
        samples: the number of samples that gradients were computed on.
    """

    folder: Path
    target: str
    objective: Objective
    axis: Axis
    points: tuple[Mapping[str, Point], ...]
    baseline: str
    notes: tuple[str, ...] = ()
    samples: int = 0

    @property
    def ranges(self) -> list[Range]:
        """The winner of each range of the setting; its name is empty where no method reaches the target."""
        found, first = [], 0
        for method, same in itertools.groupby(next(iter(each), "") for each in self.points):
            found.append(Range(method, range(first, first := first + len(list(same)))))
        return found

    @property
    def crossovers(self) -> list[float]:
        """The number at which each range ends and the next begins, interpolated on logarithmic scales."""
        pairs = itertools.pairwise(self.ranges) if self.axis.numbers else ()
        return [self._crossover(left, right) for left, right in pairs]

    def _crossover(self, left: Range, right: Range) -> float:
        ends = left.indices[-1], right.indices[0]
        leads = [abs(math.log(self.mean(left.method, i) / self.mean(right.method, i) or 1.0)) for i in ends]
        share = leads[0] / sum(leads) if 0 < sum(leads) < math.inf else 0.5
        low, high = (self.axis.numbers[i] for i in ends)
        return float(low * (high / low) ** share)

    def mean(self, method: str, index: int) -> float:
        """Return a method's mean time or bytes to the target at one value of the setting; infinite if it misses it."""
        point = self.points[index].get(method)
        return math.inf if point is None else max(fmean(point.of(self.objective)), 1e-300)

    def rivals(self, index: int) -> list[str]:
        """Return the methods that the seeds do not tell from the winner at one value of the setting."""
        winner, *others = self.points[index] or [""]
        return [method for method in others if self._is_close(winner, method, index)]

    def _is_close(self, winner: str, method: str, index: int) -> bool:
        ratio = self.mean(method, index) / self.mean(winner, index)
        if not TIE < ratio <= CLOSE:
            return ratio <= TIE
        first, second = (self.points[index][each].of(self.objective) for each in (winner, method))
        first, second = first[: len(second)], second[: len(first)]  # the seeds that both have
        return not (fmean(first) < fmean(second) and paired_chance(first, second) < 1 - CONFIDENCE)

    def plot(self, ax: Axes | None = None) -> Axes:
        """Draw each method's time or bytes to the target over the setting, with the crossovers."""
        from psgdsim.planning.figure import draw

        return draw(self, ax)

    def __str__(self) -> str:
        from psgdsim.planning.text import lines

        return "\n".join(lines(self))


def points_of(search: Search) -> Iterator[dict[str, Point]]:
    """Yield for each value of the setting the best arm of each method."""
    for index in search.indices:
        best: dict[str, Arm] = {}
        for arm in search.ranking(index):
            best.setdefault(arm.variant.method, arm)
        yield {method: _point(search, arm, index) for method, arm in best.items()}


def _point(search: Search, arm: Arm, index: int) -> Point:
    columns: Sequence[tuple[float, ...]] = list(zip(*search.costs(arm, index), strict=True))
    return Point(arm.name, search.trials.setting(search.trial(arm, index)._replace(place=index)), *columns)
