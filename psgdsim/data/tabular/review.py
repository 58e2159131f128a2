"""The guesses and warnings about a table's columns."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Sequence
from typing import Final

from psgdsim.base.errors import format_list, format_value
from psgdsim.base.lazy import np
from psgdsim.data.tabular.reading import EncodedTable
from psgdsim.data.tabular.store import ColumnEncoder, no_target_reason

_MIN_ROWS: Final = 20
"""With fewer rows, a column of all-distinct cells is no sign of an identifier."""

_ID_COLUMN_NAMES: Final = re.compile(r"(.*[ _.]|row)?(id|index)|unnamed: 0|no\.?|#", re.IGNORECASE)


def review_columns(encoded: EncodedTable, features: Sequence[ColumnEncoder], num_rows: int) -> None:
    """Record the groups, and the guesses and warnings about the inputs and the target."""
    source, target = encoded.source, encoded.target
    if encoded.group:
        source.target += f"; groups by {encoded.group.name}"
        source.groups = [*encoded.group.codes, ""]  # the last is that of rows without one
    for kind in ("text", "date"):
        if names := [column.name for column in features if column.kind == kind and not column.is_literal]:
            source.guesses.append(f"{'words' if kind == 'text' else 'dates'} in {format_list(names)}")
    if (num := source.dropped.get(no_target_reason(target), 0)) > num_rows / 10:
        source.warn(
            "dropped-samples",
            f"{num:,} of {num + num_rows:,} rows are dropped: {no_target_reason(target)}; if -, ? or NA is a class, "
            "name the column in as_text",
        )
    for column in dict.fromkeys([*features, target]):
        if column.date_order:
            source.guesses.append(f"the dates in {format_value(column.name)} have the {column.date_order}")
        if column.kind == "text" and not column.is_literal and (text := spelling_warning(column.name, column.codes)):
            source.warn("suspect-column", text)
        if num_rows >= _MIN_ROWS:
            _warn_of_ids(encoded, column, num_rows)


def _warn_of_ids(encoded: EncodedTable, column: ColumnEncoder, num_rows: int) -> None:
    """Warn of a column that is a row identifier rather than a feature."""
    source, target = encoded.source, encoded.target
    num = len(source.classes if column is target else column.codes)
    advice = "check target and predict" if column is target else "name it in leave_out"
    if 2 * num > num_rows:
        source.warn(
            "suspect-column",
            f"the column {format_value(column.name)} has a new word in nearly every row ({num:,} in {num_rows:,}): "
            f"{advice}",
        )
    elif _ID_COLUMN_NAMES.fullmatch(column.name) and (np.diff(encoded.values(column)[:_MIN_ROWS]) == 1).all():
        source.warn("suspect-column", f"the column {format_value(column.name)} numbers the rows: {advice}")


def spelling_warning(name: str, words: Iterable[str]) -> str | None:
    """Return a warning if two words of a column differ only in letter case, letter width or a final period."""
    firsts: dict[str, str] = {}
    for word in words:
        plain = unicodedata.normalize("NFKC", word).lower().rstrip(".")
        if len(word) > 1 and (first := firsts.setdefault(plain, word)) != word:
            variants = f"{format_value(first)} and {format_value(word)}"
            return f"the column {format_value(name)} has {variants}, which count as different words"
    return None
