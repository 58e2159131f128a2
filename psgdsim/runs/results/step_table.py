"""`steps.csv`: the order of its rows, and the digits of its numbers, which take most of a sweep's space."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

from psgdsim.base.io.csv_files import write_table
from psgdsim.base.io.row_file import Row
from psgdsim.base.io.row_series import chain_rows, sorted_table
from psgdsim.base.lazy import np
from psgdsim.core.columns import ACTIVITIES, STEP_COLUMNS
from psgdsim.core.trace import Outcome

DURATION_DECIMALS: Final = 9
"""A simulated activity's time is written in whole nanoseconds, as on the timeline; a step's end has all digits."""


def write_steps(path: Path, outcome: Outcome, *, is_simulated: bool) -> None:
    """Write the table of a run's steps; measured times stay as they are, since nothing can compute them again."""
    columns, rows = ordered_steps(outcome)
    durations = {f"{activity}_s": _rounded for activity in ACTIVITIES} if is_simulated else {}
    write_table(path, list(dict.fromkeys([*STEP_COLUMNS, *columns])), rows, durations)


def _rounded(cells: Sequence[Any]) -> Sequence[Any]:
    numbers = (np.round(np.array(cells, float), DURATION_DECIMALS) + 0.0).tolist()  # the sum has no -0.0
    return [None if cell is None else number for cell, number in zip(cells, numbers, strict=True)]


def ordered_steps(outcome: Outcome) -> tuple[list[str], Iterable[Row]]:
    """Return the columns that a run's rows have, and the rows in the order of the table."""
    return sorted_table(chain_rows([*outcome.earlier_rows, outcome.rows]), itemgetter("step", "rank"))
