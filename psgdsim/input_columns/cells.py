"""What the readers of all formats yield, and the numbers in cells as people write them."""

from __future__ import annotations

import contextlib
import math
import re
import unicodedata
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from psgdsim.errors import shown
from psgdsim.table_numbers import plain_number

if TYPE_CHECKING:
    import numpy as np

PIECE_NBYTES: Final = 2**22
"""About so much of a file is in memory at once [byte]."""

MISSING: Final = frozenset({"", "?", "-", "na", "n/a", "nan", "null", "none", "#n/a", "#div/0!", "#value!", "#num!"})
"""What stands where a number is missing, in small letters."""

_SYMBOLS: Final = str.maketrans("\u2212\u2019", "-'", "$€£¥%")
_NEGATIVE: Final = re.compile(r"\((.+)\)|(.+)-")
"""As accountants write it."""

Cells: TypeAlias = "np.ndarray | Sequence[str]"
"""Of one column: float64, NaN where one is missing; or texts."""

Wanted = Callable[[str], bool]


class Piece(NamedTuple):
    """Some rows of a table.

    Attributes:
        columns: their cells by the column's name, in the order of the file.
        mark: what parts whole numbers from fractions in its texts; empty if that is not known.
        no_text: what stands where a text is missing, in small letters.
    """

    columns: dict[str, Cells]
    mark: str = "."
    no_text: frozenset[str] = frozenset({""})


def bare(text: str) -> str:
    """Return a number without its currency or per cent, with plain digits and spaces, and its sign in front."""
    text = unicodedata.normalize("NFKC", text).translate(_SYMBOLS).strip()
    return f"-{found[1] or found[2]}" if (found := _NEGATIVE.fullmatch(text)) else text


def is_number(text: str) -> bool:
    """Whether a cell is a number with either decimal mark."""
    try:
        _number(text, "," if text.rfind(",") > text.rfind(".") else ".")
    except ValueError:
        return False
    return True


def _number(text: str, mark: str) -> float:
    try:
        if mark == "." or "." not in text:
            return float(text.replace(mark, ".") if mark else text)
    except ValueError:
        pass
    return float(plain_number(bare(text), "", mark))


def as_numbers(cells: Cells, mark: str) -> np.ndarray:
    """Return cells as float64, NaN where one is missing; `ValueError` names one that is no number."""
    import numpy as np

    if not isinstance(cells, Sequence):
        return cells
    if mark == ".":
        with contextlib.suppress(ValueError):  # several times as fast where all are plain
            return np.fromiter(map(float, cells), float, len(cells))
    return np.array([np.nan if text.lower() in MISSING else _checked_number(text, mark) for text in cells])


def _checked_number(text: str, mark: str) -> float:
    try:
        return _number(text, mark)
    except ValueError:
        expected = "numbers with one clear decimal mark" if is_number(text) else "numbers, as in other rows"
        raise ValueError(f"expected {expected}; got {shown(text)}") from None


def as_texts(cells: Cells) -> Sequence[str]:
    """Return cells as texts, `""` for a missing number."""
    if isinstance(cells, Sequence):
        return cells
    return ["" if math.isnan(number) else str(number).removesuffix(".0") for number in cells.tolist()]


def of_array(name: str, array: np.ndarray) -> Iterator[tuple[str, Cells]]:
    """Yield the columns in an array: a matrix `x` has `x.1`, `x.2` and so on."""
    if array.dtype.names:
        for field in array.dtype.names:
            yield from of_array(field, array[field])
    elif array.size != len(array):
        for i, column in enumerate(array.reshape(len(array), -1).T, start=1):
            yield from of_array(f"{name}.{i}".lstrip("."), column)
    else:
        yield name, array.ravel().astype(float) if array.dtype.kind in "biuf" else array.ravel().astype(str).tolist()


def of_values(name: str, values: Sequence[Any]) -> Iterator[tuple[str, Cells]]:
    """Yield the columns in Python's values: numbers, equally long lists of them such as embeddings, or else texts."""
    import numpy as np

    if not any(isinstance(value, str) for value in values):
        with contextlib.suppress(TypeError, ValueError, OverflowError):
            shape = np.shape(next((value for value in values if value is not None), 0))
            missing = np.full(shape, np.nan)
            return of_array(name, np.array([missing if value is None else value for value in values], float))
    return iter([(name, ["" if value is None else str(value) for value in values])])
