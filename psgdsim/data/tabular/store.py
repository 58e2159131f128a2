"""A table as one matrix of numbers in a temporary file, where a step finds any row at once."""

from __future__ import annotations

import errno
import math
import re
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from psgdsim.base.errors import format_value
from psgdsim.base.lazy import np
from psgdsim.base.tables import dates
from psgdsim.base.tables.cells import (
    MISSING_NUMBER,
    Cells,
    ParsedTexts,
    TableChunk,
    as_numbers,
    as_texts,
    cells_where,
    is_number,
    map_texts,
)
from psgdsim.data.source import DataProvenance

ColumnKind = Literal["number", "date", "text"]

_ADVICE: Final = "mend it, or name the column in as_text or leave_out"

_MAX_SAMPLE: Final = 1000
"""The number of distinct values, evenly spread, from which a column's kind is inferred."""

_DATE_TITLE: Final = re.compile(r"(?i:(?<![a-z])date(time)?|datum)(?![a-z])|[a-z]Date(?![a-z])")


@dataclass(eq=False)
class ColumnEncoder:
    """Encodes a column's cells as numbers: dates as seconds, texts as codes, missing values as NaN.

    Args:
        name: the column's title.
        kind: the type of the values; if None, the first piece with values decides.
        max_texts: the maximum number of distinct texts.
        is_literal: whether `NA`, `?` and `-` are names, too.
        is_left_out: whether the column is used only to order the rows, so that cells may be unreadable.
        keeps_dash: whether `-` is known to be a name.

    Attributes:
        codes: the code of each text seen so far.
        num_blank: the number of rows before `kind` was decided. These rows are coded as texts, because `none` may be a
            category.
        is_dash_missing: whether `-` is a missing value unless the column turns out to contain `+` too.
        date_order: see `dates.detect_order`.
    """

    name: str
    kind: ColumnKind | None
    max_texts: float
    is_literal: bool = False
    is_left_out: bool = False
    keeps_dash: bool = False
    codes: dict[str, int] = field(default_factory=dict, init=False)
    num_blank: int = field(default=0, init=False)
    is_dash_missing: bool = field(default=False, init=False)
    date_order: str | None = field(default=None, init=False)

    def encode(self, piece: TableChunk, row_mask: np.ndarray | None = None) -> np.ndarray:
        """Return a number for each row of a piece, or each row in `row_mask`; a `ValueError` names the column."""
        cells = piece.columns[self.name]
        if row_mask is not None:
            cells = cells_where(cells, row_mask)
        self.kind = self.kind or self._infer_kind(cells, piece)
        if self.kind in (None, "text"):
            self.is_dash_missing = "-" in piece.missing_text and not (self.is_literal or self.keeps_dash)
            no_text = frozenset({""}) if self.is_literal else piece.missing_text - {"-"}
            return map_texts(lambda texts: self._encode_texts(texts, no_text), cells)
        try:
            if self.kind == "number":
                return as_numbers(cells, piece.decimal_mark)
            return self._encode_dates(cells, piece)
        except ValueError as error:
            if self.is_left_out:
                return np.full(len(cells), np.nan)
            raise ValueError(f"{self.name}: {error}: {_ADVICE}") from None

    def _infer_kind(self, cells: Cells, piece: TableChunk) -> ColumnKind | None:
        kind = infer_column_kind(cells)
        if kind == "number" and piece.has_serial_dates and _DATE_TITLE.search(self.name):
            numbers = (text for text in _distinct_values(as_texts(cells)) if not dates.is_date(text))
            if all(dates.parse_serial(text) is not None for text in numbers):
                return "date"
        return kind

    def _encode_dates(self, cells: Cells, piece: TableChunk) -> np.ndarray:
        seconds = cells.iso_seconds() if isinstance(cells, ParsedTexts) else np.full(len(cells), np.nan)
        is_other = np.isnan(seconds)
        seconds[is_other] = map_texts(lambda texts: self._parse_dates(texts, piece), cells_where(cells, is_other))
        return seconds

    def _parse_dates(self, texts: Sequence[str], piece: TableChunk) -> np.ndarray:
        values = _distinct_values(texts)
        if self.date_order is None and dates.may_begin_with_year(values):
            raise ValueError(f"expected years of four digits, as the day may be last; got {format_value(values[0])}")
        self.date_order = self.date_order or dates.detect_order(values)
        seconds = {}
        for text in values:
            time = dates.parse_timestamp(text, self.date_order)
            if time is None and piece.has_serial_dates:
                time = dates.parse_serial(text)
            if time is None:
                is_ambiguous = self.date_order is None and dates.parse_timestamp(text, "day first") is not None
                cause = ", whose day or month may be first" if is_ambiguous else ""
                raise ValueError(f"expected a date as 2024-01-31; got {format_value(text)}{cause}")
            seconds[text] = time
        return np.array([seconds.get(text, math.nan) for text in texts], float)

    def _encode_texts(self, texts: Sequence[str], no_text: frozenset[str]) -> np.ndarray:
        for text in dict.fromkeys(texts):
            if text.lower() not in no_text:
                self.codes.setdefault(text, len(self.codes))
        if len(self.codes) > self.max_texts:
            raise ValueError(
                f"the column {format_value(self.name)} has {len(self.codes)} different texts or more, such as "
                f"{format_value(min(self.codes))}; expected at most {self.max_texts}: name it in leave_out or text"
            )
        return np.array([self.codes.get(text, np.nan) for text in texts], float)

    def finish(self, values: np.ndarray) -> None:
        """Correct the column's numbers in place, now that all cells are known."""
        if self.kind != "text" and self.codes:
            values[: self.num_blank] = math.nan
        elif self.is_dash_missing and "-" in self.codes and "+" not in self.codes:
            dash = self.codes.pop("-")
            values[values == dash] = math.nan
            values[values > dash] -= 1
            self.codes = {text: code for code, text in enumerate(self.codes)}


def infer_column_kind(cells: Cells) -> ColumnKind | None:
    """Return the kind of most distinct values: one stray cell must not turn all numbers into texts."""
    if not isinstance(cells, Sequence):
        return None if all(map(math.isnan, cells)) else "number"
    if isinstance(cells, ParsedTexts) and cells.numbers is not None and np.isfinite(cells.numbers).any():
        return "number"
    texts = _distinct_values(cells)
    texts = texts[:: 1 + len(texts) // _MAX_SAMPLE]
    if 2 * sum(map(is_number, texts)) > len(texts):
        return "number"
    if 2 * sum(map(dates.is_date, texts)) > len(texts):
        return "date"
    return "text" if texts else None


def _distinct_values(texts: Sequence[str]) -> list[str]:
    return [text for text in dict.fromkeys(texts) if text.lower() not in MISSING_NUMBER]


def store_rows(
    path: str,
    splits: Iterable[Iterable[tuple[str, TableChunk]]],
    columns: Sequence[ColumnEncoder],
    target: ColumnEncoder,
    source: DataProvenance,
) -> tuple[np.ndarray, list[int]]:
    """Return the rows that may have a target, encoded by `ColumnEncoder.encode`, and where each split ends.

    Args:
        path: the table's path, for messages.
        splits: the pieces of each split, each with a file name.
        columns: the columns of the matrix, which is mapped from a temporary file.
        target: the target column, one of `columns`.
        source: counts the rows without a target.

    Raises:
        ValueError: a cell does not fit its column, or there is no room; the message begins with the path.
    """
    guessed, ends = [column for column in columns if column.kind is None and not column.is_left_out], []
    try:
        with tempfile.TemporaryFile() as file:
            for pieces in splits:
                file.writelines(rows.data for rows in _encode_pieces(pieces, columns, target, source))
                ends.append(file.tell() // (8 * len(columns)))
            file.flush()
            matrix = np.asarray(np.memmap(file, float, "r+") if file.tell() else []).reshape(-1, len(columns))
    except OSError as error:
        if error.errno == errno.ENOMEM:
            raise
        raise ValueError(
            f"{path}: its numbers cannot be kept in {tempfile.gettempdir()}: {error.strerror}; set TMPDIR to a folder "
            "with room for 8 bytes a cell"
        ) from None
    for column in guessed:  # in a sorted file, a stray word may fill the first piece
        if (kind := infer_column_kind(list(column.codes))) in ("number", "date"):
            invalid = min(column.codes, key=lambda text: infer_column_kind([text]) != "text")
            raise ValueError(
                f"{path}: {column.name}: expected {kind}s, as in other rows; got {format_value(invalid)}: {_ADVICE}"
            )
    for i, column in enumerate(columns):
        column.finish(matrix[:, i])
    return matrix, ends


def no_target_reason(target: ColumnEncoder) -> str:
    """Return the reason why rows without a target are dropped."""
    return f"no value in the column {format_value(target.name)}"


def _encode_pieces(
    pieces: Iterable[tuple[str, TableChunk]],
    columns: Sequence[ColumnEncoder],
    target: ColumnEncoder,
    source: DataProvenance,
) -> Iterator[np.ndarray]:
    for path, piece in pieces:
        try:
            targets = target.encode(piece)
            has_target = np.isfinite(targets)  # other rows, such as notes below the table, need not fit
            mask = None if has_target.all() else has_target
            rows = _stack_columns(
                [targets[has_target] if column is target else column.encode(piece, mask) for column in columns]
            )
        except ValueError as error:
            raise ValueError(f"{path}: {error}") from None
        for column in columns:
            column.num_blank += len(rows) if column.kind is None else 0
        source.drop(no_target_reason(target), np.isnan(targets).sum())
        source.drop(f"an infinite value in the column {format_value(target.name)}", np.isinf(targets).sum())
        yield rows


def _stack_columns(columns: Sequence[np.ndarray]) -> np.ndarray:
    """Return columns as a matrix in row order, transposed in tiles that fit the CPU's cache."""
    stacked = np.array(columns, float)
    rows, tile_rows = np.empty(stacked.shape[::-1]), max(8, 2**15 // len(columns))
    for start in range(0, len(rows), tile_rows):
        rows[start : start + tile_rows] = stacked[:, start : start + tile_rows].T
    return rows
