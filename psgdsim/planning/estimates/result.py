"""The result of an estimate, as a table, as data and as a plot."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.display import Block, Displayed, Table
from psgdsim.base.errors import PsgdsimError, nearest
from psgdsim.base.units import BANDWIDTH
from psgdsim.planning.axis import Axis
from psgdsim.planning.estimates import figure
from psgdsim.planning.estimates.arguments import count_text
from psgdsim.planning.estimates.methods import slug_of
from psgdsim.planning.estimates.rows import Row
from psgdsim.report.units import bytes_text, number_text, time_text
from psgdsim.runs.results.frames import data_frame

if TYPE_CHECKING:
    import pandas as pd
    from matplotlib.axes import Axes

WIDTH: Final = 100


@dataclass(frozen=True, repr=False)
class Estimate(Displayed):
    """The steady step of a job with each method. It prints as a table, and `estimate["DiLoCo"]` is a row.

    Attributes:
        title: the model and the machines.
        rows: one for each method that suits the job.
        notes: what the columns mean, the error to expect, and the methods that were left out.
        assumptions: by topic.
        folder: it has each row's scenario, and the plot of `over`.
        axis: the setting and the values of `over`.
    """

    title: str
    rows: Sequence[Row]
    notes: Sequence[str]
    assumptions: Mapping[str, str]
    folder: Path
    axis: Axis

    def __iter__(self) -> Iterator[Row]:
        return iter(self.rows)

    def __len__(self) -> int:
        return len(self.rows)

    def __getitem__(self, method: str | int) -> Row:
        if not isinstance(method, str):
            return self.rows[method]
        for row in self.rows:
            if slug_of(row.method) == slug_of(method):
                return row
        raise KeyError(f"no row {method!r}; {nearest(method, [row.method for row in self.rows])}")

    def to_list(self) -> list[dict[str, Any]]:
        """Return the rows as `--json` prints them."""
        return [vars(row) | {"scenario": str(row.scenario)} for row in self.rows]

    def to_pandas(self) -> pd.DataFrame:
        """Return the rows as a data frame; needs pandas."""
        return data_frame(self.to_list())

    def plot(self, ax: Axes | None = None) -> Axes:
        """Draw each method's utilisation at the values of `over`."""
        if not self.axis.key:
            raise PsgdsimError('plot: expected an estimate with a range, such as over="1 Gbit/s..1 Tbit/s"')
        return figure.draw(self.title, self.rows, self.axis, ax)

    def remarks(self) -> str:
        """Return the text below the table."""
        notes = [textwrap.fill(note, WIDTH, break_on_hyphens=False, break_long_words=False) for note in self.notes]
        return "\n".join([*notes, "", "Assumed:", *(_item(*each) for each in self.assumptions.items())])

    def __str__(self) -> str:
        return "\n".join([self.title, *self._table().lines(), "", self.remarks()])

    def _blocks(self) -> list[Block]:
        return [self.title, self._table(), *self.notes, "Assumed:", Table((), list(self.assumptions.items()))]

    def _table(self) -> Table:
        rows = [_cells(row) for row in self.rows]
        head = [name for name in rows[0] if any(row[name] for row in rows)]
        return Table(head, [[row[name] for name in head] for row in rows])


def _item(topic: str, text: str) -> str:
    first = f"  {topic:<9} "
    indent = " " * len(first)
    return textwrap.fill(text, WIDTH, initial_indent=first, subsequent_indent=indent, break_on_hyphens=False)


def _cells(row: Row) -> dict[str, str]:
    return {
        "method": row.method,
        "step": time_text(row.seconds_per_step),
        "utilisation": _percent(row.utilisation),
        "tokens/s": "" if row.tokens_per_second is None else count_text(row.tokens_per_second),
        "days": "" if row.days is None else number_text(row.days),
        "memory": bytes_text(row.memory),
        "fits": {None: "", True: "yes", False: "no"}[row.fits],
        "90 % at": _need(row),
        "break-even": "" if row.break_even is None else number_text(row.break_even),
        "library": row.library or "research code",
    }


def _percent(share: float) -> str:
    return f"{number_text(100 * share, 2)} %"


def _need(row: Row) -> str:
    if row.max_utilisation is not None:
        return f"never ({_percent(min(row.max_utilisation, 0.89))})"  # it must not round to the goal
    if row.bandwidth_for_90 is None:
        return ""
    return BANDWIDTH.format(float(f"{row.bandwidth_for_90:.2g}")) if row.bandwidth_for_90 else "any"
