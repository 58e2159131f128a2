"""The result of an estimate, as a table, as data and as a plot."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.errors import PsgdsimError, name_hint
from psgdsim.base.output.display import DisplayableResult, DisplayBlock, TextTable, as_text
from psgdsim.base.output.terminal import FILE_LAYOUT, TextLayout
from psgdsim.base.output.text_tables import StyledText
from psgdsim.base.units import BANDWIDTH, time_text
from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.estimates import figure
from psgdsim.planning.estimates.arguments import count_text
from psgdsim.planning.estimates.methods import method_slug
from psgdsim.planning.estimates.rows import EstimateRow
from psgdsim.report.units import bytes_text, number_text
from psgdsim.runs.results.frames import data_frame

if TYPE_CHECKING:
    import pandas as pd
    from matplotlib.axes import Axes

BANDWIDTH_COLUMN: Final = "90 % utilisation at"

_STEP_COLUMNS: Final = ("step", "utilisation", "tokens/s", "days", "memory", "fits")
_CHOICE_COLUMNS: Final = ("break-even", BANDWIDTH_COLUMN, "library")
"""The columns of the two tables of a terminal; a notebook has room for one."""


@dataclass(frozen=True, repr=False)
class Estimate(DisplayableResult):
    """The steady step of a job with each method. Prints as a table, and `estimate["DiLoCo"]` is a row.

    Attributes:
        title: the model and the machines.
        rows: one for each method that suits the job.
        notes: the meaning of the columns, the error to expect, and the methods that were left out.
        assumptions: by topic.
        folder: the folder with each row's scenario, and the plot of `over`.
        axis: the setting and the values of `over`.
    """

    title: str
    rows: Sequence[EstimateRow]
    notes: Sequence[str]
    assumptions: Mapping[str, str]
    folder: Path
    axis: PlanAxis

    def __iter__(self) -> Iterator[EstimateRow]:
        return iter(self.rows)

    def __len__(self) -> int:
        return len(self.rows)

    def __getitem__(self, method: str | int) -> EstimateRow:
        if not isinstance(method, str):
            return self.rows[method]
        for row in self.rows:
            if method_slug(row.method) == method_slug(method):
                return row
        raise KeyError(f"no row {method!r}; {name_hint(method, [row.method for row in self.rows])}")

    def to_list(self) -> list[dict[str, Any]]:
        """Return the rows in the format of `--json`."""
        return [vars(row) | {"scenario": str(row.scenario)} for row in self.rows]

    def to_pandas(self) -> pd.DataFrame:
        """Return the rows as a data frame; needs pandas."""
        return data_frame(self.to_list())

    def plot(self, ax: Axes | None = None) -> Axes:
        """Draw each method's utilisation at the values of `over`."""
        if not self.axis.key:
            raise PsgdsimError('plot: expected an estimate with a range, such as over="1 Gbit/s..1 Tbit/s"')
        return figure.draw(self.title, self.rows, self.axis, ax)

    def remarks(self, page: TextLayout = FILE_LAYOUT) -> str:
        """Return the text below the tables."""
        return as_text([*self.notes, "", *self._assumption_blocks()], page)

    def text(self, page: TextLayout) -> str:
        """Return the estimate as text for a terminal or a file."""
        tables = as_text([self.title, self._method_table(_STEP_COLUMNS), "", self._method_table(_CHOICE_COLUMNS)], page)
        return f"{tables}\n\n{self.remarks(page)}"

    def _display_blocks(self) -> list[DisplayBlock]:
        return [
            self.title,
            self._method_table(_STEP_COLUMNS + _CHOICE_COLUMNS),
            *self.notes,
            *self._assumption_blocks(),
        ]

    def _assumption_blocks(self) -> list[DisplayBlock]:
        return [StyledText("Assumed:", "head"), TextTable((), list(self.assumptions.items()))]

    def _method_table(self, names: Collection[str]) -> TextTable:
        """Return a table of the named columns, highlighting the fastest method that fits in memory."""
        rows = [_row_cells(row) for row in self.rows]
        fitting = [i for i, row in enumerate(self.rows) if row.fits is not False]
        if len(rows) > 1 and fitting:
            fastest = rows[min(fitting, key=lambda i: self.rows[i].seconds_per_step)]
            fastest["method"] = StyledText(fastest["method"], "good")
        head = ["method", *(name for name in rows[0] if name in names and any(row[name] for row in rows))]
        return TextTable(head, [[row[name] for name in head] for row in rows])


def _row_cells(row: EstimateRow) -> dict[str, str]:
    return {
        "method": row.method,
        "step": time_text(row.seconds_per_step),
        "utilisation": _percent_text(row.utilisation),
        "tokens/s": "" if row.tokens_per_second is None else count_text(row.tokens_per_second),
        "days": "" if row.days is None else number_text(row.days),
        "memory": bytes_text(row.memory),
        "fits": {None: "", True: "yes", False: "no"}[row.fits],
        BANDWIDTH_COLUMN: _bandwidth_cell(row),
        "break-even": "" if row.break_even is None else number_text(row.break_even),
        "library": row.library or "research code",
    }


def _percent_text(share: float) -> str:
    return f"{number_text(100 * share, 2)} %"


def _bandwidth_cell(row: EstimateRow) -> str:
    if row.max_utilisation is not None:
        return f"never (at most {_percent_text(min(row.max_utilisation, 0.89))})"  # it must not round to the goal
    if row.bandwidth_for_90 is None:
        return ""
    return BANDWIDTH.format(float(f"{row.bandwidth_for_90:.2g}")) if row.bandwidth_for_90 else "any"
