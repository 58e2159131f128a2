"""Read the arguments of an estimate; error messages use the caller's spelling of each argument."""

from __future__ import annotations

import numbers
import re
from collections.abc import Iterable
from dataclasses import replace
from decimal import Decimal
from typing import Final

from psgdsim.base.errors import ScenarioError, format_value
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.units import Dimension

_COUNT: Final = re.compile(r"(\d{1,3}(?:,\d{3})+|[\d_]*\.?\d+(?:e\+?\d{1,2})?)\s*([kmbgt]?)", re.IGNORECASE)
_POWERS: Final = {"": 0, "k": 3, "m": 6, "b": 9, "g": 9, "t": 12}
_EXAMPLES: Final = {"mtbf": "2000 d", "step_time": "350 ms", "memory": "48 GB"}
_FLAGS: Final = {"steps": "from", "overrides": "set", "methods": "method"}

MAX_PERIOD: Final = 100_000


def option_name(name: str) -> str:
    """Return the flag or the keyword of an argument."""
    return cli_or_python(f"--{_FLAGS.get(name, name).replace('_', '-')}", f"{name}=")


def argument_error(name: str, why: object) -> ScenarioError:
    """Return the error of an argument."""
    return ScenarioError(f"{option_name(name).removesuffix('=')}: {why}")


def parse_count(value: object) -> int | None:
    """Parse a count such as `8B`; None if the value is not a count.

    Example:
        >>> parse_count("8B"), parse_count("1.4t"), parse_count(124e6), parse_count("gpt2")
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
    unit = next((suffix for suffix in "TBMk" if rounded >= 10 ** _POWERS[suffix.lower()]), "")
    return f"{rounded / 10 ** _POWERS[unit.lower()]:g}{unit}"


def read_tokens(tokens: str | float | None) -> int | None:
    """Return the length of the training in tokens."""
    if tokens is not None and not parse_count(tokens):
        raise argument_error("tokens", f"expected a number such as 300B or 15T; got {format_value(tokens)}")
    return parse_count(tokens)


def read_positive_int(name: str, value: object, default: int) -> int:
    """Return a whole number of at least 1."""
    if value is None:
        return default
    if isinstance(value, str) and value.isdecimal():
        value = int(value)
    if isinstance(value, bool) or not isinstance(value, numbers.Integral) or int(value) < 1:
        raise argument_error(name, f"expected a whole number of at least 1; got {format_value(value)}")
    return int(value)


def read_period(period: object) -> int:
    """Return the local steps per round; 0 for each method's own."""
    num = read_positive_int("period", period, 0)
    if num > MAX_PERIOD:
        raise argument_error("period", f"expected at most {MAX_PERIOD:,}; got {num:,}")
    return num


def split_by_site(name: str, value: object) -> list[object]:
    """Return the values of an argument that takes one for all sites, or one for each.

    Example:
        >>> split_by_site("gpus", "16, 8"), split_by_site("gpus", 4), split_by_site("gpus", None)
        (['16', '8'], [4], [None])
    """
    if isinstance(value, str):
        if re.search(r"\d,0\d", value):
            raise argument_error(name, f"expected commas only between sites; got {format_value(value)}")
        return [part.strip() for part in value.split(",")]
    values = list(value) if isinstance(value, Iterable) else [value]
    if not values:
        raise argument_error(name, "expected one value, or one for each site; got none")
    return values


def read_by_site(name: str, value: object, num_sites: int) -> list[object]:
    """Return an argument's value for each site."""
    values = split_by_site(name, value)
    if len(values) not in (1, num_sites):
        raise argument_error(name, f"expected one value, or one for each of {num_sites} sites; got {len(values)}")
    return values * (num_sites // len(values))


def read_positive_quantity(name: str, value: object, dimension: Dimension, default: float = 0.0) -> float:
    """Return a quantity above 0 in its base unit, or the default."""
    if name in _EXAMPLES:
        dimension = replace(dimension, example=_EXAMPLES[name])
    if not (quantity := read_quantity(name, value, dimension, default)) and value is not None:
        raise argument_error(name, f"expected more than {dimension.format(0)}; got {format_value(value)}")
    return quantity


def read_quantity(name: str, value: object, dimension: Dimension, default: float) -> float:
    """Return a quantity in its base unit."""
    try:
        return default if value is None else dimension.parse(value)
    except ValueError as error:
        raise argument_error(name, error) from None
