"""The positive class of a binary metric, as named by the scenario or else guessed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from psgdsim.base.errors import format_list, format_value
from psgdsim.data.base import Dataset
from psgdsim.data.labels import normalize_label
from psgdsim.data.report import class_counts

ClassName = str | bool | int | float
"""A class name as parsed from YAML."""

_AFFIRMATIVE: Final = frozenset({1.0, "yes", "positive", "pos", "+"})


class PositiveClass(NamedTuple):
    """The positive class, with the reason for the guess; `reason` is empty if the scenario chose the class."""

    number: int
    name: str
    reason: str = ""


def positive_class(dataset: Dataset, label: ClassName | None) -> PositiveClass | None:
    """Return the positive class; None if none is given and the data has more than two.

    Raises:
        ValueError: the data has no such class.
    """
    names = dataset.class_names or [str(number) for number in range(max(2, dataset.num_outputs))]
    if label is not None:
        number = _class_index(label, names)
        return PositiveClass(number, names[number])
    if len(names) != 2:
        return None
    for number in (1, 0):
        if normalize_label(names[number].lower()) in _AFFIRMATIVE:
            return PositiveClass(number, names[number], "by its name")
    # Both splits count, so that the choice does not depend on how the samples are split.
    first, second = [*map(sum, class_counts(dataset, 2))] or (0, 0)
    number = int(second <= first)
    return PositiveClass(number, names[number], "the second one" if first == second else "the rarer one")


def _class_index(label: ClassName, names: Sequence[str]) -> int:
    if str(label) in names:
        return names.index(str(label))
    matches = [number for number, name in enumerate(names) if normalize_label(name) == normalize_label(str(label))]
    if len(matches) != 1:
        raise ValueError(f"positive: expected one of the classes {format_list(names)}; got {format_value(str(label))}")
    return matches[0]
