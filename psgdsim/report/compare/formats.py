"""A comparison as a table: plain text, Markdown, LaTeX or CSV."""

from __future__ import annotations

import itertools
import math
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from statistics import median
from typing import Final, Literal

from psgdsim.base.errors import format_list
from psgdsim.base.io.csv_files import dicts_to_csv
from psgdsim.base.output.display import DisplayBlock, TextTable, as_text
from psgdsim.base.output.terminal import FILE_LAYOUT, TextLayout
from psgdsim.base.output.text_tables import StyledText
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.units import time_unit
from psgdsim.core.evaluation_grid import is_resolved
from psgdsim.report.compare.brief import shorten_row_labels
from psgdsim.report.compare.groups import value_text
from psgdsim.report.compare.latex import LatexTable
from psgdsim.report.compare.statistics import Interval, is_significant
from psgdsim.report.compare.steps import STEADY_RATE, STEP_TIME, UTILISATION
from psgdsim.report.compare.table import (
    ALL_MODELS_SPEEDUP,
    CLOSEST,
    MODELS,
    OTHER_END,
    SENT_TO,
    STEPS_TO,
    TARGET_PREFIXES,
    RankedTable,
    Row,
)
from psgdsim.report.units import bytes_unit, number_text, round_long_decimals

Format = Literal["text", "markdown", "latex", "csv"]
Cells = list[list[str]]

WIDTH: Final = 100
"""The measures that are shown by default would fill a line of this length; a narrower page gets a second table."""

_HEADERS: Final = {"sent [MB]": "sent", "rows/s": "samples/s"}
_STEP_COLUMNS: Final = (STEP_TIME, UTILISATION, STEADY_RATE)
_FIRST_COLUMNS: Final = (
    "test accuracy",
    "epsilon",
    "time [s]",
    "sent [MB]",
    "speed-up",
    ALL_MODELS_SPEEDUP,
    "test loss",
)
_LAST_COLUMNS: Final = ("steps", "rows/s", "waiting", "busiest link", "staleness")
_SYSTEM_COLUMNS: Final = (
    "time [s]",
    "sent [MB]",
    "speed-up",
    ALL_MODELS_SPEEDUP,
    "efficiency",
    "lost steps",
    *_LAST_COLUMNS,
)
_PERCENT: Final = ("test accuracy", "test_accuracy_mean", "efficiency", UTILISATION, "waiting", "busiest link")
_EXACT_DIGITS: Final = 9
_MIN_FIXED, _MAX_FIXED = 1e-4, 1e9
"""Numbers outside this range are written with an exponent."""


def as_table(
    table: RankedTable, form: Format = "text", *, is_wide: bool = False, page: TextLayout = FILE_LAYOUT
) -> str:
    """Return a comparison as a table, with all measures if `is_wide`; `page` is the layout of plain text."""
    if form == "csv":
        owner = {"metrics_of": table.metrics_of} if table.metrics_of else {}
        return dicts_to_csv([], [without_nan(row) | owner for row in table.records("p-value")]).rstrip("\n")
    if form == "text":
        return as_text(_text_blocks(table, None if is_wide else max(WIDTH, page.width)), page)
    head, *cells = as_cells(table, None if is_wide else WIDTH, has_units_in_header=form == "latex")
    parts = [[cells[i] for i in part] for part in table.parts]
    if form == "latex":
        return LatexTable(head, parts, [asterisk_footnote(table)], table.notes()).source()
    return "\n".join(markdown_lines(head, parts, asterisk_footnote(table)))


def _text_blocks(table: RankedTable, width: int | None) -> Iterator[DisplayBlock]:
    omitted = ""
    if width and _is_crowded(table, width):
        table, omitted = shorten_row_labels(table)
    head, *cells = as_cells(table, width)
    num_keys = head.index(MODELS if MODELS in head else "runs")
    for part in table.parts:
        if len(part) > 1 and table.rows[part[0]].measures[table.by].num and table.is_ranked(part[0]):
            cells[part[0]][:num_keys] = [StyledText(cell, "good") for cell in cells[part[0]][:num_keys]]
    yield TextTable(head, cells, [part[0] for part in table.parts[1:]], num_keys=num_keys)
    yield from filter(None, [asterisk_footnote(table), omitted, _hidden_columns_note(table, head) if width else ""])


def _hidden_columns_note(table: RankedTable, head: Sequence[str]) -> str:
    """Return a line about the measures that differ between the rows but have no column; empty if there are none."""
    names = [name for name in as_cells(table)[0] if name not in head]
    how = cli_or_python("--wide", "to_pandas()")
    return f"hidden columns: {format_list(names, 3)}; {how} shows all" if names else ""


def _is_crowded(table: RankedTable, width: int) -> bool:
    """Whether the settings are too wide to stand beside even one measure."""
    columns = zip(*as_cells(table, width), strict=True)
    return _line_length([max(map(len, column)) for column in columns]) > width


def as_blocks(table: RankedTable) -> Iterator[DisplayBlock]:
    """Yield a comparison for a notebook, which has room for all measures that differ."""
    head, *cells = as_cells(table)
    yield TextTable(head, cells, [part[0] for part in table.parts[1:]])
    yield asterisk_footnote(table)
    yield from table.notes()


def without_nan(row: Mapping[str, object]) -> dict[str, object]:
    """Return a row of a CSV file, with empty cells in place of NaN."""
    return {key: None if isinstance(value, float) and math.isnan(value) else value for key, value in row.items()}


def asterisk_footnote(table: RankedTable) -> str:
    """Return the meaning of the asterisk in a table's header; empty if there is none."""
    return f"* of {table.metrics_of}" if table.metrics_of else ""


def as_cells(table: RankedTable, width: int | None = None, *, has_units_in_header: bool = False) -> Cells:
    """Return a comparison as text cells, header first, omitting measures that are equal in all rows.

    The last measures are omitted too, until the lines have at most `width` characters.
    """
    keys = list(dict.fromkeys([*table.within, *(key for row in table.rows for key in row.settings)]))
    left = [
        [header, *(round_long_decimals(value_text(key, row.settings.get(key, ""))) for row in table.rows)]
        for key, header in setting_names(keys).items()
    ]
    if any(MODELS in row.measures for row in table.rows):  # a throughput means little without it
        left.append([MODELS, *(f"{row.measures[MODELS].mean:.0f}" for row in table.rows)])
    pairs = itertools.zip_longest(table.rows, table.unfinished)
    left.append(["runs", *(f"{row.num} of {row.num + more}" if more else str(row.num) for row, more in pairs)])
    firsts = {part[0] for part in table.parts}
    p_values = [
        "" if math.isnan(row.chance) or i in firsts else _format_p_value(row.chance) for i, row in enumerate(table.rows)
    ]
    right = [["p-value", *p_values]] if any(p_values) else []
    if not all(map(table.is_ranked, range(len(table.rows)))):
        right.append(["ranked", *("" if table.is_ranked(i) else "no" for i in range(len(table.rows)))])
    middle = list(_measure_columns(table, has_units_in_header=has_units_in_header))
    while (
        width
        and len(middle) > 1
        and _line_length([max(map(len, column)) for column in (*left, *middle, *right)]) > width
    ):
        middle.pop()
    return list(map(list, zip(*left, middle[0], *right, *middle[1:], strict=True)))


def setting_names(keys: Sequence[str]) -> dict[str, str]:
    """Return the column header for each scenario key: the last component, where unambiguous."""
    ends = {key: key.rpartition(".")[2] for key in keys}
    counts = Counter(ends.values())
    return {key: end if counts[end] == 1 and end not in ("kind", "epsilon") else key for key, end in ends.items()}


def column_cells(name: str, table: RankedTable, *, has_unit_in_header: bool) -> list[str]:
    """Return the header of a measure, and its cell in each row."""
    if not has_unit_in_header:
        return [_header_text(name, table), *(_cell_text(name, row, table) for row in table.rows)]
    means = [value.mean for row in table.rows if (value := row.measures.get(name)) and value.num]
    unit, size = _display_unit(name, median(means or [1.0]))
    suffix = f" [{unit}]" if unit else ""
    return [_header_text(name, table) + suffix, *(_cell_text(name, row, table, size) for row in table.rows)]


def _measure_columns(table: RankedTable, *, has_units_in_header: bool) -> Iterator[list[str]]:
    """Yield the columns that have numbers and repeat no to-target column, as `time` does if runs stop there."""
    to_target: Cells = []
    for name in _measure_names(table):
        header, *cells = column_cells(name, table, has_unit_in_header=has_units_in_header)
        if name == table.by or (any(cells) and cells not in to_target):
            yield [header, *cells]
        if name.startswith(TARGET_PREFIXES):
            to_target.append(cells)


def _measure_names(table: RankedTable) -> list[str]:
    """Return the measures that tell the rows apart, the most informative first."""
    names = list(dict.fromkeys(name for row in table.rows for name in row.measures))
    names = [
        table.by,
        *(name for name in names if name.startswith(TARGET_PREFIXES)),
        *_STEP_COLUMNS,
        *_FIRST_COLUMNS,
        *(n for n in names if n not in _LAST_COLUMNS),
        *_LAST_COLUMNS,
    ]

    def is_shown(name: str) -> bool:
        cells = {_cell_text(name, row, table) for row in table.rows if name in row.measures}
        return name == table.by or (name not in (CLOSEST, MODELS, OTHER_END) and len(cells) > (len(table.rows) > 1))

    return list(filter(is_shown, dict.fromkeys(names)))


def _header_text(name: str, table: RankedTable) -> str:
    text = _HEADERS.get(name, name.removesuffix(" [s]").replace(SENT_TO, "sent to "))
    if name == table.by and table.at:
        text += f" at {table.at}"
    return f"{text}*" if table.metrics_of and name not in _SYSTEM_COLUMNS else text


def _cell_text(name: str, row: Row, table: RankedTable, size: float | None = None) -> str:
    value = row.measures.get(name)
    as_range = _range_text(name, row, size) if name == table.by else ""
    if as_range and not row.measures[name].num:
        return as_range
    if value is not None and value.num:
        is_bound = name.startswith((SENT_TO, STEPS_TO)) and _range_text(table.by, row, None)
        text = as_range or ("at most " if is_bound else "") + measure_text(name, value, size)
        return text + (f" ({value.num} of {row.num})" if value.num < row.num else "")
    if name != table.by or CLOSEST not in row.measures:
        return "inf" if name == "epsilon" else "none" if name == table.by and table.at else ""
    closest = row.measures[CLOSEST]
    return f"never (best {mean_text(str(table.metric).replace('_', ' '), closest)})" if closest.num else "never"


def _range_text(name: str, row: Row, size: float | None) -> str:
    """Return the range within which the evaluations leave the measure that ranks; empty if they resolve it."""
    value, other = row.measures[name], row.measures.get(OTHER_END)
    if other is None or not other.num or other.mean == value.mean:
        return ""

    def text(end: Interval) -> str:
        return measure_text(name, end._replace(margin=math.nan), size)

    if not name.startswith(TARGET_PREFIXES):
        low, high = (value, other) if value.mean < other.mean else (other, value)
        return f"between {text(low)} and {text(high)}" if value.num else f"unknown; later {text(other)}"
    if not value.num:
        return f"after {text(other)}, or never"
    return "" if is_resolved(other.mean, value.mean) else f"between {text(other)} and {text(value)}"


def mean_text(name: str, value: Interval) -> str:
    """Return the mean of a measure with its unit."""
    return measure_text(name, value._replace(margin=math.nan))


def measure_text(name: str, value: Interval, size: float | None = None) -> str:
    """Return the mean and the margin of a measure, in a suitable unit or as bare multiples of `size`.

    Two values are shown as a range.

    Example:
        >>> measure_text("sent [MB]", Interval(1.394e5, 2100, 3)), measure_text("waiting", Interval(0.25, 0, 3))
        ('139 ± 2.1 GB', '25 %')
        >>> measure_text("time [s]", Interval(0.997, 3.805, 2))
        '698 to 1,296 ms'
    """
    is_bare = size is not None
    unit, size = _display_unit(name, value.mean) if size is None else ("", size)
    digits = 3 if name in (*_SYSTEM_COLUMNS, *_STEP_COLUMNS, *_PERCENT) or name.startswith(TARGET_PREFIXES) else 4
    if is_bare and _MIN_FIXED < abs(value.mean / size) < _MAX_FIXED:
        return _with_equal_decimals(value, size, digits)
    if value.is_range:
        ends = (number_text(end / size, digits) for end in value_range(value))
        return f"{' to '.join(dict.fromkeys(ends))} {unit}".rstrip()
    margin = f" ± {number_text(value.margin / size, 2)}" if value.margin > 0 else ""
    return f"{number_text(value.mean / size, digits)}{margin} {unit}".rstrip()


def _with_equal_decimals(value: Interval, size: float, digits: int) -> str:
    """Return a measure as a paper prints it: with trailing zeros, and the margin as precise as the mean."""
    decimals = max(0, digits - 1 - math.floor(math.log10(float(f"{abs(value.mean / size):.{digits}g}"))))
    is_count = value.mean / size == round(value.mean / size) and not value.margin > 0
    form = f",.{0 if is_count else decimals}f"
    if value.is_range:
        return " to ".join(dict.fromkeys(format(end / size, form) for end in value_range(value)))
    margin = f" ± {value.margin / size:{form}}" if value.margin > 0 else ""
    return f"{value.mean / size:{form}}{margin}"


def value_range(value: Interval) -> tuple[float, float]:
    """Return the minimum and maximum of an interval of two runs; otherwise the mean twice."""
    if not (value.is_range and value.margin > 0):
        return value.mean, value.mean
    # Without the rounding, a value of 0 would come back as 1e-17.
    digits = _EXACT_DIGITS - math.ceil(math.log10(abs(value.mean) + value.spread))
    return round(value.mean - value.spread, digits) + 0.0, round(value.mean + value.spread, digits) + 0.0


def _display_unit(name: str, mean: float) -> tuple[str, float]:
    """Return a suitable display unit for a measure's value, and the unit's size in the measure's base unit."""
    if name.endswith(" [s]"):
        return time_unit(mean)
    if name == "sent [MB]" or name.startswith(SENT_TO):
        unit, size = bytes_unit(1e6 * mean)
        return unit, size / 1e6
    return ("%", 0.01) if name in _PERCENT else ("", 1.0)


def _format_p_value(p_value: float) -> str:
    if p_value < 0.001:
        return "<0.001"
    text = f"{p_value:.2g}"
    is_rounded_over = is_significant(p_value) and not is_significant(float(text))
    return f"<{text}" if is_rounded_over else text


def _line_length(widths: Sequence[int]) -> int:
    return sum(widths) + 2 * (len(widths) - 1)


def markdown_lines(head: list[str], parts: Sequence[Cells], note: str) -> Iterator[str]:
    """Yield a Markdown table, and a note below it."""

    def escaped(text: str) -> str:
        return re.sub(r"[\\|*`$]|<(?!\d)|(?<!\w)_|_(?!\w)", r"\\\g<0>", text)

    for row in (head, ["---"] * len(head), *itertools.chain(*parts)):
        yield f"| {' | '.join(map(escaped, row))} |"
    if note:
        yield from ("", escaped(note))
