"""The columns that psgdsim fills in `steps.csv`; programs may record more. All engines build rows here."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final, Literal, NamedTuple

from psgdsim.base.errors import ProgramError

Activity = Literal["compute", "encode", "transfer", "wait"]

ACTIVITIES: tuple[Activity, ...] = ("compute", "encode", "transfer", "wait")
"""In order of precedence: computing while sending counts as compute; waiting for bytes in flight counts as transfer."""

RECORDED_PREFIX: Final = "recorded_"
"""The prefix of the column for a recorded value whose name psgdsim uses too."""


class StepMeasurements(NamedTuple):
    """The measurements of one step of one rank: numbers, or arrays for several steps or ranks.

    Attributes:
        rank: the rank.
        step: the step.
        time: the end of the step [s].
        nbytes: the bytes that the rank has sent by then.
        seconds: the step's time in each of `ACTIVITIES`.
        samples: the samples that the rank computed gradients on.
        staleness: the step's staleness, unless recorded by the program.
    """

    rank: Any
    step: Any
    time: Any
    nbytes: Any
    seconds: Sequence[Any]
    samples: Any
    staleness: Any = 0


class StepColumn(NamedTuple):
    """A column of `steps.csv`.

    Attributes:
        name: the column name.
        value: computes the column's value for each row; None if not every row has a value.
        if_recorded: what happens when a program records this name. `moved`, under `RECORDED_PREFIX`, breaks no program.
        is_leading: whether the column is in the header from the start, before all non-leading columns.
        is_metric: whether the mean over ranks is meaningful, so that the column can be plotted.
    """

    name: str
    value: Callable[[StepMeasurements], Any] | None = None
    if_recorded: Literal["moved", "refused", "taken"] = "moved"
    is_leading: bool = False
    is_metric: bool = False


def _activity_column(index: int) -> StepColumn:
    return StepColumn(f"{ACTIVITIES[index]}_s", lambda step: step.seconds[index], "refused", True, is_metric=True)


COLUMNS: Final = (
    StepColumn("rank", attrgetter("rank"), "refused", is_leading=True),
    StepColumn("step", attrgetter("step"), "refused", is_leading=True),
    StepColumn("time", attrgetter("time"), "refused", is_leading=True),
    StepColumn("loss", None, "taken", is_leading=True, is_metric=True),
    StepColumn("bytes", attrgetter("nbytes"), "refused", is_leading=True),
    StepColumn("staleness", attrgetter("staleness"), "taken", is_leading=True, is_metric=True),
    *map(_activity_column, range(len(ACTIVITIES))),
    StepColumn("samples", attrgetter("samples")),
    StepColumn("incarnation"),
    StepColumn("partner", None, "taken"),
    StepColumn("time_s"),  # data frames and trackers give this name to `time`
)

STEP_COLUMNS: Final = tuple(column.name for column in COLUMNS if column.is_leading)
RESERVED_COLUMNS: Final = frozenset(column.name for column in COLUMNS if column.if_recorded == "refused")
PREFIXED_COLUMNS: Final = frozenset(column.name for column in COLUMNS if column.if_recorded == "moved")
NON_METRIC_COLUMNS: Final = frozenset(column.name for column in COLUMNS if not column.is_metric)
_PLAIN_NUMBERS: Final = (int, float)
_COMPUTED_COLUMNS: Final = tuple((column.name, column.value) for column in COLUMNS if column.value is not None)


def step_row(step: StepMeasurements) -> dict[str, Any]:
    """Return the row of a step, without the values that the program records."""
    return {name: value(step) for name, value in _COMPUTED_COLUMNS}


def recorded_columns(rank: int, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values that a rank's program records, by column name in a step's row.

    Raises:
        ProgramError: a name is reserved, or a value is not a number.
    """
    columns = {}
    for name, value in values.items():
        if name in RESERVED_COLUMNS:
            raise ProgramError(f"rank {rank} records {name!r}, which is filled in for every step; rename it")
        is_plain = isinstance(value, _PLAIN_NUMBERS)
        if not (is_plain or (hasattr(value, "dtype") and name != "staleness")):
            expected = "a plain number" if name == "staleness" else "a number or a value"
            raise ProgramError(f"rank {rank} records {name}={value!r}; expected {expected}")
        columns[RECORDED_PREFIX + name if name in PREFIXED_COLUMNS else name] = value
    return columns
