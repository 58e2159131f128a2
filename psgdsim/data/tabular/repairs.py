"""Repair a table that has been read: give each word one spelling, and find the columns that only number the rows."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

from psgdsim.base.errors import format_value
from psgdsim.base.lazy import np
from psgdsim.data.labels import describe_merged, usual_spellings
from psgdsim.data.source import DataProvenance
from psgdsim.data.tabular.store import ColumnEncoder
from psgdsim.data.tabular.titles import TIME_NAMES

MIN_ROWS: Final = 20
"""With fewer rows, a column of all-distinct cells is no sign of an identifier."""

_NEARLY_ALL: Final = 0.9
"""Real identifiers have a few duplicates and gaps."""

_IDENTIFIER_TITLE: Final = re.compile(
    r"(?i:(.*[ _.-])?id|index|level_0|unnamed: 0|#|((row|sl|sr|s|serial|record|case)[ _.]*)?(no|nr)\.?"
    r"|(row|serial|record|case)[ _.]*(id|index|num|number))|.*[a-z](Id|ID)"
)
_MEASURED_TITLE: Final = re.compile(
    rf"{TIME_NAMES.pattern}|[a-hj-mo-z]_?\d*|(second|minute|hour|day|week|month|quarter|step|period)s?", re.IGNORECASE
)
"""Quantities that may rise by 1 from row to row, and variables such as `x1`; `i` and `n` count."""


def merge_spellings(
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


def numbers_the_rows(column: ColumnEncoder, cells: np.ndarray, *, is_first: bool) -> bool:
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
