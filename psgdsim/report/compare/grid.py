"""A comparison as a grid: one measure, with a row for each method and a column for each value of a setting."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from psgdsim.base.errors import PsgdsimError, name_hint
from psgdsim.base.io.csv_files import dicts_to_csv
from psgdsim.base.output.display import DisplayableResult, DisplayBlock, TextTable
from psgdsim.base.output.text_tables import StyledText
from psgdsim.base.output.wording import cli_or_python
from psgdsim.report.compare import formats
from psgdsim.report.compare.groups import SeedGroup, value_text, without_keys
from psgdsim.report.compare.latex import LatexTable
from psgdsim.report.compare.table import RankedTable
from psgdsim.report.compare.ties import has_trade_off, tied_best_rows
from psgdsim.report.units import round_long_decimals
from psgdsim.runs.results.frames import data_frame

if TYPE_CHECKING:
    import pandas as pd

_METHOD: Final = "method"
_BEST_NOTE: Final = "the best of its column, and those too close to call"


@dataclass(frozen=True, repr=False)
class ComparisonGrid(DisplayableResult):
    """One measure of a comparison, by method and setting; `Comparison.grid` makes it.

    Attributes:
        measure: the measure in the cells, as the comparison's `to_pandas` names it.
    """

    _table: RankedTable
    measure: str

    def __post_init__(self) -> None:
        table = self._table
        if not table.within:
            option = cli_or_python("--by KEY", 'by="KEY" in compare')
            keys = ", ".join(dict.fromkeys(key for row in table.rows for key in row.settings)) or "nothing"
            raise PsgdsimError(f"grid: expected {option}, for its columns; the runs differ in {keys}")
        if self.measure not in (measures := table.rows[0].measures):
            raise PsgdsimError(f"measure: got {self.measure!r}; {name_hint(self.measure, measures)}")

    def to_latex(self) -> str:
        """Return a `tabular` for booktabs, with aligned decimals, and the best of each column in bold."""
        title, head, rows = self._cells()
        notes = [f"bold: {_BEST_NOTE}" if self._best_rows() else "", formats.asterisk_footnote(self._table)]
        return LatexTable(head, [rows], notes, self._table.notes(), title).source()

    def to_pandas(self) -> pd.DataFrame:
        """Return the means, indexed by method; the comparison's own `to_pandas` has the intervals too."""
        return data_frame(self._records()).set_index(_METHOD)

    def formatted(self, form: formats.Format) -> str:
        """Return the grid as `latex`, `markdown` or `csv`, or else as `text`."""
        if form == "latex":
            return self.to_latex()
        if form == "csv":
            return dicts_to_csv([], [*map(formats.without_nan, self._records())]).rstrip("\n")
        if form == "markdown":
            title, head, rows = self._cells()
            return "\n".join(formats.markdown_lines(head, [rows], title))
        return str(self)

    def _display_blocks(self) -> Iterator[DisplayBlock]:
        title, head, rows = self._cells()
        marked = [
            [StyledText(f"{cell} +", "good") if isinstance(cell, StyledText) else cell for cell in row] for row in rows
        ]
        yield from (title, TextTable(head, marked))
        yield from filter(
            None, [f"+ {_BEST_NOTE}" if self._best_rows() else "", formats.asterisk_footnote(self._table)]
        )
        yield from self._table.notes()

    def _cells(self) -> tuple[str, list[str], list[list[str]]]:
        """Return the title, the names of the columns, and the rows."""
        table, best = self._table, self._best_rows()
        header, *texts = formats.column_cells(self.measure, table, has_unit_in_header=True)
        texts = [StyledText(text, "good") if index in best else text for index, text in enumerate(texts)]
        columns = self._columns()
        rows = [
            [method, *(texts[indices[column]] if column in indices else "" for column in columns)]
            for method, indices in self._row_indices().items()
        ]
        keys = re.sub(r"[._]", " ", " and ".join(table.within))
        return f"{header}, by {keys}", [_METHOD, *columns], rows

    def _records(self) -> list[dict[str, object]]:
        means = [row.measures[self.measure].mean for row in self._table.rows]
        return [
            {
                _METHOD: method,
                **{column: means[indices[column]] if column in indices else None for column in self._columns()},
            }
            for method, indices in self._row_indices().items()
        ]

    def _columns(self) -> list[str]:
        return list(dict.fromkeys(self._column_name(row.settings) for row in self._table.rows))

    def _column_name(self, settings: Mapping[str, str]) -> str:
        return round_long_decimals(", ".join(value_text(key, settings.get(key, "")) for key in self._table.within))

    def _row_indices(self) -> dict[str, dict[str, int]]:
        """Return, for each method and column, the index of its row in the comparison."""
        table = self._table
        indices: dict[str, dict[str, int]] = {}
        for index, row in enumerate(table.rows):
            method = SeedGroup(without_keys(row.settings, [*table.within, *table.tuned]), ()).name
            indices.setdefault(round_long_decimals(method), {})[self._column_name(row.settings)] = index
        return indices

    def _best_rows(self) -> set[int]:
        """Return the rows to highlight; only the measure that ranks has a best."""
        table = self._table
        parts = [part for part in table.parts if len(part) > 1 and not has_trade_off(table, part)]
        parts = [part for part in parts if table.is_ranked(part[0])]
        tied = (index for part in parts for index in tied_best_rows(table, part))
        return {index for index in tied if self.measure == table.by and table.rows[index].measures[table.by].num}
