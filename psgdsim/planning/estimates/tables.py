"""The tables of an estimate: time and memory, limits, settings, and failures."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from psgdsim.base.output.display import TextTable
from psgdsim.base.output.text_tables import StyledText
from psgdsim.base.units import BANDWIDTH, time_text
from psgdsim.planning.estimates.arguments import count_text
from psgdsim.planning.estimates.rows import EstimateRow, fastest_row
from psgdsim.report.units import bytes_text, number_text

MAX_WIDTH: Final = 80

_STEP_COLUMNS: Final = ("step", "utilisation", "tokens/s", "days", "memory", "fits")
_LIMIT_COLUMNS: Final = ("bound by", "90 % utilisation at", "or period")
_SETTING_COLUMNS: Final = ("micro-batch", "largest", "recompute", "break-even", "library")
_FAILURE_COLUMNS: Final = ("checkpoint every", "with restarts", "elastic", "elastic days")


def terminal_tables(rows: Sequence[EstimateRow]) -> list[TextTable]:
    """Return the tables that have any figures; if the first would be too wide, the throughput moves to the third."""
    groups = [_STEP_COLUMNS, _LIMIT_COLUMNS, _SETTING_COLUMNS, _FAILURE_COLUMNS]
    if _width(_method_table(rows, _STEP_COLUMNS)) > MAX_WIDTH:
        groups[0] = tuple(name for name in _STEP_COLUMNS if name != "tokens/s")
        groups[2] = ("tokens/s", *_SETTING_COLUMNS)
    tables = (_method_table(rows, names) for names in groups)
    return [table for table in tables if len(table.head) > 1]


def notebook_table(rows: Sequence[EstimateRow]) -> TextTable:
    """Return all columns in one table."""
    return _method_table(rows, _STEP_COLUMNS + _LIMIT_COLUMNS + _SETTING_COLUMNS + _FAILURE_COLUMNS)


def _width(table: TextTable) -> int:
    return sum(max(map(len, column)) + 2 for column in zip(table.head, *table.rows, strict=True)) - 2


def _method_table(rows: Sequence[EstimateRow], names: Collection[str]) -> TextTable:
    """Return a table of the named columns that are not empty, highlighting the fastest method that fits in memory."""
    cells = [_row_cells(row) for row in rows]
    if len(rows) > 1 and (fastest := fastest_row(rows)).fits is not False:
        cells[rows.index(fastest)]["method"] = StyledText(fastest.method, "good")
    head = ["method", *(name for name in names if any(row[name] for row in cells))]
    return TextTable(head, [[row[name] for name in head] for row in cells])


def _row_cells(row: EstimateRow) -> dict[str, str]:
    return {
        "method": row.method,
        "step": time_text(row.seconds_per_step),
        "utilisation": _percent_cell(row.utilisation),
        "tokens/s": "" if row.tokens_per_second is None else count_text(row.tokens_per_second),
        "days": _number_cell(row.days),
        "memory": ("" if "activations" in row.memory_parts else "> ") + bytes_text(row.memory),
        "fits": _fits_cell(row),
        "bound by": row.bound_by or "",
        "90 % utilisation at": _bandwidth_cell(row),
        "or period": "" if row.period is None else f"{row.period_for_90:,}" if row.period_for_90 else "none",
        "break-even": _number_cell(row.break_even),
        "micro-batch": f"{row.micro_batch:,}" if row.micro_batch else "",
        "largest": f"{row.max_micro_batch:,}" if row.max_micro_batch else "",
        "recompute": _recomputation_cell(row),
        "library": row.library or "research code",
        "checkpoint every": time_text(row.checkpoint_steps * row.seconds_per_step, 2) if row.checkpoint_steps else "",
        "with restarts": _percent_cell(row.efficiency, digits=3),
        "elastic": _percent_cell(row.elastic_efficiency, digits=3),
        "elastic days": _number_cell(row.elastic_days),
    }


def _number_cell(number: float | None) -> str:
    return "" if number is None else number_text(number)


def _percent_cell(share: float | None, digits: int = 2) -> str:
    return "" if share is None else f"{number_text(100 * share, digits)} %"


def _fits_cell(row: EstimateRow) -> str:
    if not row.fits:
        return "unknown" if row.fits is None else "no"
    return "tight" if row.is_tight else "recomputing" if row.needs_recomputation else "yes"


def _recomputation_cell(row: EstimateRow) -> str:
    if row.micro_batch is None:
        return ""
    return "needed" if row.needs_recomputation else "yes" if row.recomputes else "no"


def _bandwidth_cell(row: EstimateRow) -> str:
    if row.max_utilisation is not None:
        return f"never (at most {_percent_cell(min(row.max_utilisation, 0.89))})"  # it must not round to the goal
    if row.bandwidth_for_90 is None:
        return ""
    return BANDWIDTH.format(float(f"{row.bandwidth_for_90:.2g}")) if row.bandwidth_for_90 else "any"
