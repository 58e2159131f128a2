"""Sizes and numbers with three digits, and the units of axes."""

from __future__ import annotations

import math
import re
from contextlib import suppress
from typing import Final

from psgdsim.base.units import BANDWIDTH, FLOP_RATE, SIZE, THROUGHPUT, TIME, largest_unit, rounded_quantity, time_unit

_LONG_RUN_TIME: Final = 100.0  # [s]
_SIZES: Final = {"PB": 1e15, "TB": 1e12, "GB": 1e9, "MB": 1e6, "kB": 1e3, "B": 1.0}
_LONG_DECIMAL: Final = re.compile(r"(?<![\w.])\d+\.\d{12,}(e[-+]\d+)?(?![\w.])")


def bytes_text(nbytes: float) -> str:
    """Format a size in a suitable unit.

    Example:
        >>> bytes_text(1.394e11)
        '139 GB'
    """
    return rounded_quantity(nbytes, *bytes_unit(nbytes))


def axis_time_unit(end: float) -> tuple[str, float]:
    """Return the unit of a time axis, and its size [s]; short runs all have milliseconds, so axes can be shared."""
    return ("ms", 1e-3) if end < _LONG_RUN_TIME else time_unit(end)


def bytes_unit(nbytes: float) -> tuple[str, float]:
    """Return a suitable unit for `nbytes`, and the unit's size [byte]."""
    return largest_unit(nbytes, _SIZES)


def number_text(value: float, digits: int = 3) -> str:
    """Format a number with `digits` significant digits; integer digits are kept up to a billion.

    Example:
        >>> number_text(0.012345), number_text(1234567.8), number_text(1.234e31)
        ('0.0123', '1,234,568', '1.23e+31')
    """
    return f"{value:,.0f}" if 10 ** (digits - 1) <= abs(value) < 1e9 else f"{value:.{digits}g}"


def round_long_decimals(text: str) -> str:
    """Round each number in a text that has 12 or more decimals to six significant digits.

    Example:
        >>> round_long_decimals("rate=0.31622776601683794, ratio=0.30000000000000004, b2=0.9999999")
        'rate=0.316228, ratio=0.3, b2=0.9999999'
    """
    return _LONG_DECIMAL.sub(lambda number: f"{float(number[0]):g}", text)


def parse_magnitude(value: str) -> float:
    """Return a setting's value as a number in base units; NaN if it is neither a number nor a quantity."""
    for parse in (float, *(dimension.parse for dimension in (BANDWIDTH, TIME, SIZE, FLOP_RATE, THROUGHPUT))):
        with suppress(ValueError):
            return parse(value)
    return math.nan
