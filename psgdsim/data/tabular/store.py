"""A table as one matrix of numbers in a temporary file, where a step finds any row at once."""

from __future__ import annotations

import errno
import itertools
import math
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from psgdsim.base.errors import shown
from psgdsim.base.lazy import np
from psgdsim.base.tables.cells import MISSING, Cells, Piece, as_numbers, as_texts, is_number
from psgdsim.base.tables.dates import is_date, order_of, seconds_of
from psgdsim.data.source import Source

Kind = Literal["number", "date", "text"]

_ADVICE: Final = "mend it, or name the column in as_text or leave_out"


@dataclass(eq=False)
class Column:
    """Encodes a column's cells as numbers: dates as seconds, texts as codes, missing values as NaN.

    Args:
        name: the column's title.
        kind: the type of the values; if None, the first piece with values decides.
        max_texts: the maximum number of distinct texts.
        is_literal: whether `NA`, `?` and `-` are names, too.
        is_left_out: whether it only tells the order of the rows, so that cells may be unreadable.

    Attributes:
        codes: the code of each text seen so far.
        num_blank: the number of rows before `kind` was decided. They are coded as texts, because `none` may be a
            category.
        is_dash_missing: whether `-` is a missing value unless it turns out to stand beside `+`.
        date_order: see `order_of`.
    """

    name: str
    kind: Kind | None
    max_texts: float
    is_literal: bool = False
    is_left_out: bool = False
    codes: dict[str, int] = field(default_factory=dict, init=False)
    num_blank: int = field(default=0, init=False)
    is_dash_missing: bool = field(default=False, init=False)
    date_order: str | None = field(default=None, init=False)

    def encode(self, piece: Piece, kept: np.ndarray | None = None) -> np.ndarray:
        """Return a number for each row of a piece, or each row in `row_mask`; a `ValueError` names the column."""
        cells = piece.columns[self.name]
        if kept is not None:
            cells = list(itertools.compress(cells, kept)) if isinstance(cells, Sequence) else cells[kept]
        self.kind = self.kind or kind_of(cells)
        if self.kind in (None, "text"):
            self.is_dash_missing = "-" in piece.no_text and not self.is_literal
            return self._coded(as_texts(cells), frozenset({""}) if self.is_literal else piece.no_text - {"-"})
        try:
            return as_numbers(cells, piece.mark) if self.kind == "number" else self._seconds(as_texts(cells))
        except ValueError as error:
            if self.is_left_out:
                return np.full(len(cells), np.nan)
            raise ValueError(f"{self.name}: {error}: {_ADVICE}") from None

    def _seconds(self, texts: Sequence[str]) -> np.ndarray:
        dates = [text for text in dict.fromkeys(texts) if text.lower() not in MISSING]
        self.date_order = self.date_order or order_of(dates)
        seconds = {text: seconds_of(text, self.date_order) for text in dates}
        if odd := next((text for text, value in seconds.items() if value is None), None):
            raise ValueError(f"expected a date as 2024-01-31; got {shown(odd)}")
        return np.array([seconds.get(text, math.nan) for text in texts], float)

    def _coded(self, texts: Sequence[str], no_text: frozenset[str]) -> np.ndarray:
        for text in dict.fromkeys(texts):
            if text.lower() not in no_text:
                self.codes.setdefault(text, len(self.codes))
        if len(self.codes) > self.max_texts:
            raise ValueError(
                f"the column {shown(self.name)} has {len(self.codes)} different texts or more, such as "
                f"{shown(min(self.codes))}; expected at most {self.max_texts}: name it in leave_out or text"
            )
        return np.array([self.codes.get(text, np.nan) for text in texts], float)

    def finish(self, values: np.ndarray) -> None:
        """Correct the column's numbers in place, now that all its cells are known."""
        if self.kind != "text" and self.codes:
            values[: self.num_blank] = math.nan
        elif self.is_dash_missing and "-" in self.codes and "+" not in self.codes:
            dash = self.codes.pop("-")
            values[values == dash] = math.nan
            values[values > dash] -= 1
            self.codes = {text: code for code, text in enumerate(self.codes)}


def kind_of(cells: Cells) -> Kind | None:
    """Return the kind of most distinct values: one stray cell must not turn all numbers into texts."""
    if not isinstance(cells, Sequence):
        return None if all(map(math.isnan, cells)) else "number"
    texts = [text for text in dict.fromkeys(cells) if text.lower() not in MISSING]
    if 2 * sum(map(is_number, texts)) > len(texts):
        return "number"
    if 2 * sum(map(is_date, texts)) > len(texts):
        return "date"
    return "text" if texts else None


def store(
    path: str, splits: Iterable[Iterable[tuple[str, Piece]]], columns: Sequence[Column], target: Column, source: Source
) -> tuple[np.ndarray, list[int]]:
    """Return the rows that may have a target, as `Column.encode` makes them, and where each split ends.

    Args:
        path: the table's path, for messages.
        splits: the pieces of each split, with the names of their files.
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
                file.writelines(rows.data for rows in _encoded(pieces, columns, target, source))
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
        if (kind := kind_of(list(column.codes))) in ("number", "date"):
            odd = min(column.codes, key=lambda text: kind_of([text]) != "text")
            raise ValueError(f"{path}: {column.name}: expected {kind}s, as in other rows; got {shown(odd)}: {_ADVICE}")
    for i, column in enumerate(columns):
        column.finish(matrix[:, i])
    return matrix, ends


def no_target(target: Column) -> str:
    """Return the reason why rows without a target are dropped."""
    return f"no value in the column {shown(target.name)}"


def _encoded(
    pieces: Iterable[tuple[str, Piece]], columns: Sequence[Column], target: Column, source: Source
) -> Iterator[np.ndarray]:
    for path, piece in pieces:
        try:
            targets = target.encode(piece)
            kept = np.isfinite(targets)  # other rows, such as notes below the table, need not fit
            some = None if kept.all() else kept
            rows = _side_by_side([targets[kept] if each is target else each.encode(piece, some) for each in columns])
        except ValueError as error:
            raise ValueError(f"{path}: {error}") from None
        for column in columns:
            column.num_blank += len(rows) if column.kind is None else 0
        source.drop(no_target(target), np.isnan(targets).sum())
        source.drop(f"an infinite value in the column {shown(target.name)}", np.isinf(targets).sum())
        yield rows


def _side_by_side(columns: Sequence[np.ndarray]) -> np.ndarray:
    """Return columns as a matrix in row order, transposed in tiles that fit the CPU's cache."""
    whole = np.array(columns, float)
    rows, num = np.empty(whole.shape[::-1]), max(8, 2**15 // len(columns))
    for at in range(0, len(rows), num):
        rows[at : at + num] = whole[:, at : at + num].T
    return rows
