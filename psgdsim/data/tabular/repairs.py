"""Repair a table that has been read: merge spellings, leave out row numbers, and refuse doubtful targets."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Final

from psgdsim.base.errors import format_value
from psgdsim.base.lazy import np
from psgdsim.data.labels import describe_merged, usual_spellings
from psgdsim.data.source import DataProvenance
from psgdsim.data.tabular.request import MAX_CATEGORIES, EncodedTable, TableRequest
from psgdsim.data.tabular.store import ColumnEncoder
from psgdsim.data.tabular.titles import TIME_NAMES

MIN_ROWS: Final = 20
"""With fewer rows, a column of all-distinct cells is no sign of an identifier."""

_NEARLY_ALL: Final = 0.9
"""Real identifiers have a few duplicates and gaps."""

_MAX_DOUBTFUL_SHARE: Final = 0.02
"""If more rows have a mark such as `NA` as their target, it may well be a class."""

_IDENTIFIER_TITLE: Final = re.compile(
    r"(?i:(.*[ _.-])?id|index|level_0|unnamed: 0|#|((row|sl|sr|s|serial|record|case)[ _.]*)?(no|nr)\.?"
    r"|(row|serial|record|case)[ _.]*(id|index|num|number))|.*[a-z](Id|ID)"
)
_DATE_TITLE: Final = re.compile(r"date|datetime|timestamp", re.IGNORECASE)
_MEASURED_TITLE: Final = re.compile(
    rf"{TIME_NAMES.pattern}|[a-hj-mo-z]_?\d*|(second|minute|hour|day|week|month|quarter|step|period)s?", re.IGNORECASE
)
"""Quantities that may rise by 1 from row to row, and variables such as `x1`; `i` and `n` count."""


def merge_spellings(table: EncodedTable, request: TableRequest) -> None:
    """Give each word of the inputs and the target one spelling, in place."""
    for place, column in enumerate(table.columns):
        are_categories = column is not table.group and column.name != request.text and not column.is_left_out
        if column.kind == "text" and are_categories:
            listed = request.classes if column is table.target else request.categories.get(column.name, ())
            _merge_in_column(column, table.matrix[:, place], table.num_train, listed, table.source)


def _merge_in_column(
    column: ColumnEncoder, codes: np.ndarray, num_train: int, listed: Collection[str], source: DataProvenance
) -> None:
    """Give the spellings of a word one code, in place.

    Args:
        column: a column of words.
        codes: the column's cells in the matrix; the training rows come first.
        num_train: the number of these rows.
        listed: the words that the scenario lists for the column, which stay apart.
        source: records the merged words.
    """
    words = list(column.codes)
    if usual_spellings(dict.fromkeys(words, 0), listed) == dict(zip(words, words, strict=True)):
        return  # the usual case, which needs no pass over the rows
    trained = codes[:num_train]
    counts = np.bincount(trained[np.isfinite(trained)].astype(int), minlength=len(words))
    if column.is_literal:  # a type or as_text says that the words differ; only the test rows may be respelled
        listed = {*listed, *(word for word, num in zip(words, counts, strict=True) if num)}
    spellings = usual_spellings(dict(zip(words, counts.tolist(), strict=True)), listed)
    if not (merged := describe_merged(spellings)):
        return
    source.guess(f"in {format_value(column.name)}, {merged} (as_text keeps words apart)")
    column.codes = {word: code for code, word in enumerate(dict.fromkeys(spellings.values()))}
    new_codes = np.array([column.codes[spellings[word]] for word in words])
    is_known = np.isfinite(codes)
    codes[is_known] = new_codes[codes[is_known].astype(int)]


def has_identifier_title(name: str) -> bool:
    """Whether a title is that of a column of row numbers or identifiers.

    Example:
        >>> [has_identifier_title(name) for name in ("PassengerId", "Sl. No.", "acid", "body mass index")]
        [True, True, False, False]
    """
    return bool(_IDENTIFIER_TITLE.fullmatch(name))


def leave_out_row_numbers(table: EncodedTable, request: TableRequest, *, has_titles: bool) -> None:
    """Mark the columns that only number the rows as left out.

    Raises:
        ValueError: another input has too many different words.
    """
    inputs = {
        column: place
        for place, column in enumerate(table.columns)
        if column not in (table.target, table.group) and not column.is_left_out and column.name != request.text
    }
    has_others = len(inputs) > 1 or request.is_series
    confirmed = {*request.keep, *request.categories, *request.scales}
    for column, place in inputs.items():
        may_leave_out = has_titles and has_others and column.name not in confirmed
        is_first = place == 0 and len(inputs) > 1
        if may_leave_out and _numbers_the_rows(column, table.matrix[: table.num_train, place], is_first=is_first):
            column.is_left_out = True
            table.source.guess(f"{format_value(column.name)} only numbers the rows, and is no input (keep)")
        elif len(column.codes) > MAX_CATEGORIES:
            raise ValueError(
                f"{table.path}: the column {format_value(column.name)} has {len(column.codes)} different texts; "
                f"expected at most {MAX_CATEGORIES}: name it in leave_out or group"
            )


def _numbers_the_rows(column: ColumnEncoder, cells: np.ndarray, *, is_first: bool) -> bool:
    """Whether a column only tells the training rows apart; any title will do for a first column that counts them."""
    is_titled = has_identifier_title(column.name)
    may_count = is_first and column.kind == "number" and not _MEASURED_TITLE.fullmatch(column.name)
    if len(cells) < MIN_ROWS or column.kind not in ("number", "text") or not (is_titled or may_count):
        return False
    values = cells[np.isfinite(cells)]
    if len(values) < _NEARLY_ALL * len(cells) or np.any(values % 1):
        return False
    if is_titled:
        return len(np.unique(values)) >= _NEARLY_ALL * len(values)
    return bool(values[0] in (0, 1) and np.mean(np.diff(values) == 1) >= _NEARLY_ALL)


def _has_dates(column: ColumnEncoder, *, is_series: bool) -> bool:
    """Whether a column has dates, also as numbers such as 20240131; outside a series, `time` may be a duration."""
    titles = TIME_NAMES if is_series else _DATE_TITLE
    return column.kind == "date" or (column.kind == "number" and bool(titles.fullmatch(column.name)))


def refuse_doubtful_targets(table: EncodedTable, request: TableRequest, marks: Mapping[str, int]) -> None:
    """Refuse dates as a guessed target, and to drop rows whose target is infinite, or a mark that may be a class."""
    target, source = table.target, table.source
    name = format_value(target.name)
    if not request.target and _has_dates(target, is_series=request.is_series):
        source.refuse(
            f"{table.path}: the target would be the dates in {name}: name the column to predict in data.target"
        )
    if num := source.dropped.get(f"an infinite value in the column {name}"):
        source.refuse(f"{table.path}: {name}: expected finite numbers; got {num:,} infinite: mend those rows")
    if target.kind != "text" or request.classes:
        return
    for mark, num in marks.items():
        if mark not in target.codes and num > max(2, _MAX_DOUBTFUL_SHARE * len(table.matrix)):
            source.refuse(
                f"{table.path}: {name} is {mark!r} in {num:,} rows, which may be a class or a missing value: write "
                f"`data.as_text: [{name}]` for a class, or list the others in data.classes to drop these rows"
            )
