"""A table as one matrix of numbers in a temporary file, where a step finds any row at once."""

from __future__ import annotations

import itertools
import math
import re
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, Literal

from psgdsim.errors import shown
from psgdsim.input_columns.cells import MISSING, Cells, Piece, as_numbers, as_texts, is_number

if TYPE_CHECKING:
    import numpy as np

Kind = Literal["number", "date", "text"]

_ADVICE: Final = "mend it, or name the column in as_text or leave_out"
_DATE: Final = re.compile(r"\d{1,4}([./ -])(\d{1,2}|[A-Za-z]{3})\1\d{1,4}\b")


@dataclass
class Column:
    """Makes numbers of the cells of a column: of a date its seconds, of a text its code; NaN of what is missing.

    Args:
        name: its title.
        kind: what it holds; if None, the first piece with values decides.
        max_texts: how many different texts it may have.

    Attributes:
        codes: of the texts so far.
        num_blank: rows before the piece that decided. They are coded as texts, for `none` may turn out to be one.
    """

    name: str
    kind: Kind | None
    max_texts: float
    codes: dict[str, int] = field(default_factory=dict, init=False)
    num_blank: int = field(default=0, init=False)

    def encode(self, piece: Piece, kept: np.ndarray | None = None) -> np.ndarray:
        """Return a number for each row of a piece, or for those that are kept; a `ValueError` names the column."""
        cells = piece.columns[self.name]
        if kept is not None:
            cells = list(itertools.compress(cells, kept)) if isinstance(cells, Sequence) else cells[kept]
        self.kind = self.kind or _kind_of(cells)
        if self.kind in (None, "text"):
            return self._coded(as_texts(cells), piece.no_text)
        try:
            return as_numbers(cells, piece.mark) if self.kind == "number" else _seconds(as_texts(cells))
        except ValueError as error:
            raise ValueError(f"{self.name}: {error}: {_ADVICE}") from None

    def _coded(self, texts: Sequence[str], no_text: frozenset[str]) -> np.ndarray:
        import numpy as np

        for text in dict.fromkeys(texts):
            if text.lower() not in no_text:
                self.codes.setdefault(text, len(self.codes))
        if len(self.codes) > self.max_texts:
            raise ValueError(
                f"the column {shown(self.name)} has {len(self.codes)} different texts or more, such as "
                f"{shown(min(self.codes))}; expected at most {self.max_texts}: name it in leave_out"
            )
        return np.array([self.codes.get(text, np.nan) for text in texts], float)


def _kind_of(cells: Cells) -> Kind | None:
    """Return what most of the different values are: one stray cell must not turn all numbers into names."""
    if not isinstance(cells, Sequence):
        return None if all(map(math.isnan, cells)) else "number"
    texts = [text for text in dict.fromkeys(cells) if text.lower() not in MISSING]
    if 2 * sum(map(is_number, texts)) > len(texts):
        return "number"
    if 2 * sum(bool(_DATE.match(text.replace("T", " "))) for text in texts) > len(texts):
        return "date"
    return "text" if texts else None


def _seconds(texts: Sequence[str]) -> np.ndarray:
    import numpy as np

    seconds = {}
    for text in dict.fromkeys(texts):
        try:
            moment = datetime.fromisoformat(text)
            seconds[text] = moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
        except ValueError:
            if text.lower() not in MISSING:
                raise ValueError(f"expected a date as 2024-01-31; got {shown(text)}") from None
    return np.array([seconds.get(text, np.nan) for text in texts])


def store(path: str, pieces: Iterable[Piece], columns: Sequence[Column], target: Column) -> np.ndarray:
    """Return the rows that may have a target, as `Column.encode` makes them; mapped from a temporary file.

    Raises:
        ValueError: a cell does not fit its column, or there is no room; the message begins with the path.
    """
    import numpy as np

    try:
        with tempfile.TemporaryFile() as file:
            file.writelines(rows.tobytes() for rows in _encoded(path, pieces, columns, target))
            file.flush()
            matrix = np.asarray(np.memmap(file, float, "r+") if file.tell() else []).reshape(-1, len(columns))
    except OSError as error:
        raise ValueError(
            f"{path}: its numbers cannot be kept in {tempfile.gettempdir()}: {error.strerror}; set TMPDIR to a folder "
            "with room for 8 bytes a cell"
        ) from None
    for i, column in enumerate(columns):
        if column.kind != "text" and column.codes:
            matrix[: column.num_blank, i] = np.nan
    return matrix


def _encoded(path: str, pieces: Iterable[Piece], columns: Sequence[Column], target: Column) -> Iterator[np.ndarray]:
    import numpy as np

    guessed = [column for column in columns if column.kind is None]
    for piece in pieces:
        try:
            targets = target.encode(piece)
            kept = np.isfinite(targets)  # other rows, such as notes below the table, need not fit
            some = None if kept.all() else kept
            rows = np.array([targets[kept] if each is target else each.encode(piece, some) for each in columns]).T
        except ValueError as error:
            raise ValueError(f"{path}: {error}") from None
        for column in columns:
            column.num_blank += len(rows) if column.kind is None else 0
        yield rows
    for column in guessed:  # in a sorted file, a stray word may fill the first piece
        if (kind := _kind_of(list(column.codes))) in ("number", "date"):
            odd = min(column.codes, key=lambda text: _kind_of([text]) != "text")
            raise ValueError(f"{path}: {column.name}: expected {kind}s, as in other rows; got {shown(odd)}: {_ADVICE}")
