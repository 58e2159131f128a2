"""The guesses about a table's columns, and the reasons not to train on them."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from psgdsim.base.errors import format_list, format_value
from psgdsim.data.tabular.repairs import MIN_ROWS
from psgdsim.data.tabular.request import EncodedTable
from psgdsim.data.tabular.store import ColumnEncoder, no_target_reason


def review_columns(
    encoded: EncodedTable, features: Sequence[ColumnEncoder], num_rows: int, confirmed: Collection[str]
) -> None:
    """Record the groups, the guesses and the refusals; the scenario has `confirmed` some columns as inputs."""
    source, target = encoded.source, encoded.target
    if encoded.group:
        source.target += f"; groups by {encoded.group.name}"
        source.groups = [*encoded.group.codes, ""]  # the last is that of rows without one
    for kind in ("text", "date"):
        if names := [column.name for column in features if column.kind == kind and not column.is_literal]:
            source.guesses.append(f"{'words' if kind == 'text' else 'dates'} in {format_list(names)}")
    if (num := source.dropped.get(no_target_reason(target), 0)) > num_rows / 10:
        source.warn("dropped-samples", f"{num:,} of {num + num_rows:,} rows are dropped: {no_target_reason(target)}")
    for column in dict.fromkeys([*features, target]):
        if column.date_order:
            source.guesses.append(f"the dates in {format_value(column.name)} have the {column.date_order}")
    source.date_orders = {column.name: column.date_order for column in encoded.columns if column.date_order}
    doubtful = [column for column in features if column is not target and column.name not in confirmed]
    _refuse_names(encoded, doubtful, num_rows)


def _refuse_names(encoded: EncodedTable, features: Sequence[ColumnEncoder], num_rows: int) -> None:
    """Refuse columns such as names, of which each row would get an input of its own."""
    unique = [column for column in features if 2 * len(column.codes) > num_rows >= MIN_ROWS]
    if not unique:
        return
    first, left_out = unique[0], [*encoded.left_out, *(column.name for column in unique)]
    encoded.source.refuse(
        f"the column {format_value(first.name)} has a new word in most rows ({len(first.codes):,} in {num_rows:,}); "
        f"expected categories: write `data.leave_out: {left_out}`, or name it in data.text or data.keep"
    )
