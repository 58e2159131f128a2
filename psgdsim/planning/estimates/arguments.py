"""Read the arguments of an estimate; errors name them as the caller wrote them."""

from __future__ import annotations

import numbers
import re
from decimal import Decimal
from typing import Final

from psgdsim.base.errors import ScenarioError, shown
from psgdsim.base.units import Dimension
from psgdsim.base.wording import for_caller

_COUNT: Final = re.compile(r"(\d{1,3}(?:,\d{3})+|[\d_]*\.?\d+(?:e\+?\d{1,2})?)\s*([kmbgt]?)", re.IGNORECASE)
_POWERS: Final = {"": 0, "k": 3, "m": 6, "b": 9, "g": 9, "t": 12}
_FLAGS: Final = {"steps": "from", "overrides": "set", "methods": "method"}


def option(name: str) -> str:
    """Return the flag or the keyword of an argument."""
    return for_caller(f"--{_FLAGS.get(name, name).replace('_', '-')}", f"{name}=")


def refused(name: str, why: object) -> ScenarioError:
    """Return the error of an argument."""
    return ScenarioError(f"{option(name).removesuffix('=')}: {why}")


def as_count(value: object) -> int | None:
    """Parse a count such as `8B`; None if the value is not a count.

    Example:
        >>> as_count("8B"), as_count("1.4t"), as_count(124e6), as_count("gpt2")
        (8000000000, 1400000000000, 124000000, None)
    """
    match = _COUNT.fullmatch(str(value).strip())
    if match is None:
        return None
    return round(Decimal(match[1].replace(",", "")).scaleb(_POWERS[match[2].lower()]))


def count_text(number: float) -> str:
    """Return a large number with three digits.

    Example:
        >>> count_text(8_030_261_248), count_text(999_999), count_text(12)
        ('8.03B', '1M', '12')
    """
    rounded = float(f"{number:.3g}")
    unit = next((each for each in "TBMk" if rounded >= 10 ** _POWERS[each.lower()]), "")
    return f"{rounded / 10 ** _POWERS[unit.lower()]:g}{unit}"


def read_tokens(tokens: str | float | None) -> int | None:
    """Return the length of the training in tokens."""
    if tokens is not None and not as_count(tokens):
        raise refused("tokens", f"expected a number such as 300B or 15T; got {shown(tokens)}")
    return as_count(tokens)


def read_whole(name: str, value: object, default: int) -> int:
    """Return a whole number of at least 1."""
    if value is None:
        return default
    if isinstance(value, bool) or not isinstance(value, numbers.Integral) or int(value) < 1:
        raise refused(name, f"expected a whole number of at least 1; got {shown(value)}")
    return int(value)


def read_quantity(name: str, value: object, dimension: Dimension, default: float) -> float:
    """Return a quantity in its base unit."""
    try:
        return default if value is None else dimension.parse(value)
    except ValueError as error:
        raise refused(name, error) from None
