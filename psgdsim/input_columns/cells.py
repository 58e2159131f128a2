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
        is_exact = array.dtype.kind in "bf" or (array.dtype.kind in "iu" and not has_long_ids(array.astype(float)))
        yield name, array.ravel().astype(float) if is_exact else array.ravel().astype(str).tolist()


def has_long_ids(numbers: np.ndarray) -> bool:
    """Whether different whole numbers may have become the same of these floats; readers then yield texts."""
    return bool((abs(numbers) >= 2**53).any())


def of_values(name: str, values: Sequence[Any], first: Any = None) -> Iterator[tuple[str, Cells]]:
    """Yield the columns in Python's values: numbers, equally long lists of them such as embeddings, or else texts.

    Args:
        name: of their column.
        values: None where one is missing.
        first: the first value in the whole column that is not missing; it tells whether they are such lists.

    Raises:
        ValueError: the first is such a list, and another one is not.
    """
    import numpy as np

    if shape := _shape_of_numbers(first):
        missing = np.full(shape, np.nan)
        rows = [missing if each is None else each for each in values]
        try:
            return of_array(name, np.array(rows, float).reshape(len(rows), *shape))
        except (TypeError, ValueError, OverflowError):
            raise ValueError(
                f" {name}: expected lists of {missing.size} numbers, as the first: mend it, or name it in leave_out"
            ) from None
    is_numeric = {*map(type, values)} <= {bool, int, float, type(None)}
    with contextlib.suppress(OverflowError):
        if is_numeric and not has_long_ids(numbers := np.array(values, float)):
            return iter([(name, numbers)])
    return iter([(name, ["" if each is None else str(int(each) if type(each) is bool else each) for each in values])])


def _shape_of_numbers(value: Any) -> tuple[int, ...]:
    import numpy as np

    with contextlib.suppress(TypeError, ValueError, OverflowError):
        if isinstance(value, list) and (numbers := np.array(value, float)).size:
            return numbers.shape
    return ()
