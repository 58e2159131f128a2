"""The chunks that the readers of all formats yield, and the parsing of numbers in cells."""

from __future__ import annotations

import contextlib
import functools
import itertools
import math
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeAlias

from psgdsim.base.errors import format_value
from psgdsim.base.lazy import np
from psgdsim.base.tables.buffers import from_mask, import_pyarrow, to_mask, to_numpy
from psgdsim.base.tables.number_formats import normalize_number

CHUNK_NBYTES: Final = 2**22
"""The approximate amount of a file held in memory at once [byte]."""

TOTAL_LABELS: Final = frozenset({"total", "total:", "grand total", "sum"})
"""The first cell of a spreadsheet's row of totals, in lower case."""

MISSING_TEXT: Final = frozenset({"", "?", "-", "na", "n/a", "nan", "null", "#n/a", "#div/0!", "#value!", "#num!"})
"""The missing-value markers in text columns, in lower case; `none` is a value, as in none, mild, severe."""

MISSING_NUMBER: Final = MISSING_TEXT | {
    "none",
    ".",
    "..",
    "--",
    "\u2013",
    "\u2014",
    "<na>",
    "nat",
    "\\n",
    "n.a.",
    "#ref!",
    "#null!",
}
"""The marks of a missing number or date, in lower case."""

_MAX_NUMBER_LENGTH: Final = 400
"""The maximum length of a numeric cell [character]."""

_ISO_DATE: Final = r"^\d{4}-\d\d-\d\d([ T]\d\d:\d\d(:\d\d(\.\d{1,6})?)?)?$"

_SYMBOLS: Final = str.maketrans("\u2212\u2019", "-'", "$€£¥%")
_NEGATIVE: Final = re.compile(r"\((.+)\)|(.+)-")
"""A negative number in accounting notation: `(5)` or `5-`."""


class ParsedTexts(Sequence[str]):
    """A column of texts that stays in pyarrow's memory; only the distinct texts become Python's, when asked for.

    Args:
        array: the cells, as an array of strings without nulls.
        numbers: the same cells as by `as_numbers`, if that is known already.
        keeps_blanks: whether the cells keep surrounding blanks.
    """

    def __init__(self, array: Any, numbers: np.ndarray | None = None, *, keeps_blanks: bool = False) -> None:
        self._array = array
        self._keeps_blanks = keeps_blanks
        self.numbers = numbers

    @functools.cached_property
    def coded(self) -> tuple[list[str], np.ndarray]:
        """The texts in the order of their first rows, and each row's index among them."""
        encoded = self._array.dictionary_encode()
        texts = encoded.dictionary.to_pylist()
        return texts if self._keeps_blanks else list(map(str.strip, texts)), to_numpy(encoded.indices, "int32")

    def iso_seconds(self) -> np.ndarray:
        """Return the time since 1970 [s] of each ISO date without a zone, and NaN for other cells."""
        is_iso = to_mask(import_pyarrow().compute.match_substring_regex(self._array, _ISO_DATE))
        seconds = np.full(len(self), np.nan)
        with contextlib.suppress(ValueError):  # no such day
            seconds[is_iso] = to_numpy(self._array.filter(from_mask(is_iso)).cast("timestamp[us]"), "int64") / 1e6
        return seconds

    def where(self, mask: np.ndarray) -> ParsedTexts:
        """Return the rows in a mask."""
        numbers = None if self.numbers is None else self.numbers[mask]
        return ParsedTexts(self._array.filter(from_mask(mask)), numbers, keeps_blanks=self._keeps_blanks)

    def __len__(self) -> int:
        return len(self._array)

    def __iter__(self) -> Iterator[str]:
        texts, indices = self.coded
        return map(texts.__getitem__, indices.tolist())

    def __getitem__(self, index: Any) -> Any:
        texts, indices = self.coded
        return [texts[i] for i in indices[index]] if isinstance(index, slice) else texts[indices[index]]


Cells: TypeAlias = "np.ndarray | Sequence[str]"
"""The cells of one column: float64 with NaN for missing values, or texts."""

ColumnFilter = Callable[[str], bool]

HEADER_GUESS: Final = "the first row is a header (header: true)"
NO_HEADER_GUESS: Final = "there is no header (header: false)"


class TableChunk(NamedTuple):
    """Consecutive rows of a table, stored by column.

    Attributes:
        columns: the cells by column name, in the order of the file.
        decimal_mark: the decimal mark in text cells; empty if unknown.
        missing_text: the markers of a missing text, in lower case.
        target: the column to predict, if the format names one.
        group: the column with each row's group, if the format names one.
        literal: the columns whose cells are all names, even digits and markers of missing values.
        has_serial_dates: whether a spreadsheet may have saved dates as numbers of days.
    """

    columns: dict[str, Cells]
    decimal_mark: str = "."
    missing_text: frozenset[str] = frozenset({""})
    target: str | None = None
    group: str | None = None
    literal: tuple[str, ...] = ()
    has_serial_dates: bool = False


@dataclass(frozen=True)
class TableReadOptions:
    """The caller's hints about a table, and the callbacks that record a reader's decisions.

    Args:
        is_wanted: whether a column is needed; others may come without cells.
        header: whether the first row is a header; None to guess.
        parts: the arrays or sheets to read, each with a column name; empty for the default.
        indices: the features of LIBSVM data; None for the features of this file alone.
        on_guess: called with each guess, in words.
        on_drop: called with the reason why rows were left out, and the number of rows.
        is_numeric: whether a column may be needed as numbers, which readers then parse ahead, on several cores.
        quoting: whether quotes enclose cells; None to guess for a tab-separated file.
        text: the column with sentences, if any.
        keeps_values: whether JSON and Arrow give cells as Python values, lists and objects included.
        keeps_blanks: whether the cells of CSV and Excel keep surrounding blanks, unless the titles are padded too.
    """

    is_wanted: ColumnFilter = bool
    header: bool | None = None
    parts: Mapping[str, str] = field(default_factory=dict)
    indices: range | None = None
    on_guess: Callable[[str], None] = lambda _guess: None
    on_drop: Callable[[str, int], None] = lambda _reason, _num: None
    is_numeric: ColumnFilter | None = None
    quoting: bool | None = None
    text: str | None = None
    keeps_values: bool = False
    keeps_blanks: bool = False


def strip_number_symbols(text: str) -> str:
    """Return a number without currency or per cent symbols, with plain digits and spaces and a leading sign."""
    text = unicodedata.normalize("NFKC", text).translate(_SYMBOLS).strip()
    return f"-{match[1] or match[2]}" if (match := _NEGATIVE.fullmatch(text)) else text


def is_number(text: str) -> bool:
    """Whether a cell is a number with either decimal mark."""
    if len(text) > _MAX_NUMBER_LENGTH:
        return False
    try:
        _parse_number(text, "," if text.rfind(",") > text.rfind(".") else ".")
    except ValueError:
        return False
    return True


def numbers_with_marks(texts: Iterable[str]) -> Iterator[str]:
    """Yield the numbers that have a point or a comma, without symbols."""
    return (strip_number_symbols(text) for text in texts if ("." in text or "," in text) and is_number(text))


def _parse_number(text: str, mark: str) -> float:
    try:
        if mark == "." or "." not in text:
            return float(text.replace(mark, ".") if mark else text)
    except ValueError:
        pass
    return float(normalize_number(strip_number_symbols(text), "", mark))


def as_numbers(cells: Cells, mark: str) -> np.ndarray:
    """Return cells as float64, NaN where one is missing; `ValueError` names one that is no number."""
    if not isinstance(cells, Sequence):
        return cells
    if isinstance(cells, ParsedTexts):
        return map_texts(lambda texts: as_numbers(texts, mark), cells) if cells.numbers is None else cells.numbers
    if mark == ".":
        with contextlib.suppress(ValueError):  # several times as fast where all are plain
            return np.fromiter(map(float, cells), float, len(cells))
    return np.array([np.nan if text.lower() in MISSING_NUMBER else _parse_number_cell(text, mark) for text in cells])


def _parse_number_cell(text: str, mark: str) -> float:
    try:
        return _parse_number(text, mark)
    except ValueError:
        expected = "numbers with one clear decimal mark" if is_number(text) else "numbers, as in other rows"
        raise ValueError(f"expected {expected}; got {format_value(text)}") from None


def map_texts(encode: Callable[[Sequence[str]], np.ndarray], cells: Cells) -> np.ndarray:
    """Return `encode(as_texts(cells))`, a number for each text; where the repeats are known, they are left out."""
    if not isinstance(cells, ParsedTexts):
        return encode(as_texts(cells))
    texts, indices = cells.coded
    return np.asarray(encode(texts)[indices])


def cells_where(cells: Cells, mask: np.ndarray) -> Cells:
    """Return the cells of the rows in a mask."""
    if isinstance(cells, ParsedTexts):
        return cells.where(mask)
    return list(itertools.compress(cells, mask)) if isinstance(cells, Sequence) else cells[mask]


def as_texts(cells: Cells) -> Sequence[str]:
    """Return cells as texts, `""` for a missing number."""
    if isinstance(cells, Sequence):
        return cells
    return ["" if math.isnan(number) else str(number).removesuffix(".0") for number in cells.tolist()]


def columns_from_array(name: str, array: np.ndarray) -> Iterator[tuple[str, Cells]]:
    """Yield the columns in an array: a matrix `x` has `x.1`, `x.2` and so on."""
    if array.dtype.names:
        for field_name in array.dtype.names:
            yield from columns_from_array(field_name, array[field_name])
    elif array.size != len(array):
        for i, column in enumerate(array.reshape(len(array), -1).T, start=1):
            yield from columns_from_array(f"{name}.{i}".lstrip("."), column)
    else:
        is_exact = array.dtype.kind in "bf" or (array.dtype.kind in "iu" and not has_long_ids(array.astype(float)))
        yield name, array.ravel().astype(float) if is_exact else array.ravel().astype(str).tolist()


def has_long_ids(numbers: np.ndarray) -> bool:
    """Whether distinct integers may have been rounded to the same float; readers then yield texts."""
    return bool((abs(numbers) >= 2**53).any())


def columns_from_values(name: str, values: Sequence[Any], first: Any = None) -> Iterator[tuple[str, Cells]]:
    """Yield columns from Python values: numbers, equally long lists of numbers (embeddings), or else texts.

    Args:
        name: the column's name.
        values: the column's values, with None for a missing value.
        first: the first value in the whole column that is not missing; decides whether the values are lists.

    Raises:
        ValueError: `first` is a list of numbers, and another value is not a list of that shape.
    """
    if shape := _shape_of_numbers(first):
        missing = np.full(shape, np.nan)
        rows = [missing if value is None else value for value in values]
        try:
            return columns_from_array(name, np.array(rows, float).reshape(len(rows), *shape))
        except (TypeError, ValueError, OverflowError):
            raise ValueError(
                f" {name}: expected lists of {missing.size} numbers, as the first: mend it, or name it in leave_out"
            ) from None
    is_numeric = {*map(type, values)} <= {bool, int, float, type(None)}
    with contextlib.suppress(OverflowError):
        if is_numeric and not has_long_ids(numbers := np.array(values, float)):
            return iter([(name, numbers)])
    without_bools = (int(value) if type(value) is bool else value for value in values)
    return iter([(name, ["" if value is None else str(value) for value in without_bools])])


def _shape_of_numbers(value: Any) -> tuple[int, ...]:
    with contextlib.suppress(TypeError, ValueError, OverflowError):
        if isinstance(value, list) and (numbers := np.array(value, float)).size:
            return numbers.shape
    return ()
