"""The axis of a plan: the scenario key that the plan varies, and the key's values."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base import units
from psgdsim.base.errors import ScenarioError, format_value
from psgdsim.scenario.schema import TIME_KEYS
from psgdsim.scenario.sweep import yaml_values
from psgdsim.scenario.yaml.writer import as_yaml

MAX_AXIS_VALUES: Final = 200

PER_DECADE: Final = 2
"""The number of values that a range gets for each factor of ten."""

_DIMENSIONS: Final = (units.BANDWIDTH, units.TIME, units.SIZE, units.FLOP_RATE, units.THROUGHPUT)


class PlanAxis(NamedTuple):
    """A key of the scenario with several values.

    Attributes:
        key: such as `topology.bandwidth`; empty for a plan of the unchanged scenario.
        values: as YAML; numbers are in ascending order.
        numbers: the values in base units; empty unless all are positive numbers or quantities.
        dimension: of quantities.
    """

    key: str = ""
    values: tuple[str, ...] = ("",)
    numbers: tuple[float, ...] = ()
    dimension: units.Dimension | None = None

    @property
    def is_timing(self) -> bool:
        """Whether the key only affects timing."""
        return self.key.partition(".")[0] in TIME_KEYS

    def setting(self, index: int) -> dict[str, str]:
        """Return the override for one value."""
        return {self.key: self.values[index]} if self.key else {}

    def at(self, indices: Iterable[int]) -> str:
        """Return a phrase such as ` at 1 Gbit/s` for the given values; empty if the axis has no key."""
        return f" at {', '.join(self.values[index] for index in indices)}" if self.key else ""

    def text(self, number: float) -> str:
        """Format a number on the axis with its unit and two significant digits."""
        rounded = float(f"{number:.2g}")
        return f"{rounded:g}" if self.dimension is None else self.dimension.format(rounded)

    def between(self, index: int, costs: Sequence[Sequence[float]]) -> float:
        """Interpolate where two cost curves cross between the values `index - 1` and `index`.

        A time is a constant plus a multiple of a latency or a size, or of the inverse of a rate. Other curves are
        taken to be straight on logarithmic scales.
        """
        low, high = self.numbers[index - 1], self.numbers[index]
        gaps = [abs(a - b if self.dimension else math.log(a / b)) for a, b in costs]
        share = gaps[0] / sum(gaps) if sum(gaps) else 0.5
        if self.dimension is None:
            return float(low * (high / low) ** share)
        power = 1 if self.dimension in (units.TIME, units.SIZE) else -1
        return float(((1 - share) * low**power + share * high**power) ** power)

    def nearest(self, value: Any) -> int:
        """Return the index of the value that is closest to a scenario's own; the middle one if that is unknown."""
        text = as_yaml(value)
        if self.numbers and (parsed := _parse_numbers([text])[0]):
            return min(range(len(self.values)), key=lambda i: abs(math.log(self.numbers[i] / parsed[0])))
        return self.values.index(text) if text in self.values else len(self.values) // 2


def read_axis(key: str, spec: str | Sequence[Any]) -> PlanAxis:
    """Return the axis for a list of values, or for a range, whose values are spaced evenly on a logarithmic scale.

    Raises:
        ScenarioError: a range does not lead from one positive number to a larger one.

    Example:
        >>> read_axis("topology.bandwidth", "100 Mbit/s..1 Gbit/s").values, read_axis("world_size", "2..8").values
        (('100 Mbit/s', '320 Mbit/s', '1 Gbit/s'), ('2', '4', '8'))
    """
    if isinstance(spec, str) and ".." in spec and "," not in spec:
        values = _expand_range(key, *(end.strip() for end in spec.split("..", 1)))
    else:
        values = yaml_values(spec, key)
    if not values:
        raise ScenarioError(f"over {key}: expected some values; there are none")
    if len(values) > MAX_AXIS_VALUES:
        raise ScenarioError(f"over {key}: expected at most {MAX_AXIS_VALUES} values; got {len(values):,}")
    numbers, dimension = _parse_numbers(values)
    by_number = dict(sorted(zip(numbers, values, strict=False)))
    return PlanAxis(key, tuple(by_number.values() or dict.fromkeys(values)), tuple(by_number), dimension)


def _expand_range(key: str, first: str, last: str) -> list[str]:
    ends, dimension = _parse_numbers([first, last])
    if not ends or ends[0] >= ends[1]:
        raise ScenarioError(
            f"over {key}: expected a range from a positive value to a larger one, such as 10 Mbit/s..10 Gbit/s; got "
            f"{format_value(f'{first}..{last}')}"
        )
    is_whole, ratio = first.isdecimal() and last.isdecimal(), ends[1] / ends[0]
    num = max(1 if is_whole else 2, round(math.log2(ratio) if is_whole else PER_DECADE * math.log10(ratio)))
    inner = [ends[0] * ratio ** (i / num) for i in range(1, num)]
    return [
        first,
        *(str(round(number)) if is_whole else PlanAxis(dimension=dimension).text(number) for number in inner),
        last,
    ]


def _parse_numbers(values: Sequence[str]) -> tuple[list[float], units.Dimension | None]:
    for dimension in (None, *_DIMENSIONS):
        with contextlib.suppress(ValueError):
            numbers = [float(value) if dimension is None else dimension.parse(value) for value in values]
            if all(0 < number < math.inf for number in numbers):
                return numbers, dimension
    return [], None
