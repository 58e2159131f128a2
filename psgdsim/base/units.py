"""Quantities with units. YAML always states the unit; internal values are plain floats in base units.

Examples are `10 Gbit/s`, `50 us` and `25 MiB`. Any unambiguous spelling is accepted: `10 Gbps`, `10G`, `125 MB/s`. An
ambiguous spelling or a bare number is an error that suggests what to write. Values are parsed exactly: `50 us` is the
float 5e-5.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from decimal import Decimal, DecimalException
from itertools import product
from typing import Annotated, Any, Final

from pydantic import BeforeValidator, PlainSerializer, WithJsonSchema

from psgdsim.base.errors import format_value

ROUNDING: Final = 1e-9
"""The relative rounding error allowed for a sum of a few million durations: in floats, ten times 0.1 is not 1."""

_QUANTITY: Final = re.compile(r"([+-]?(?:\d+(?:[.,]\d*)?|[.,]\d+)(?:[eE][+-]?\d+)?)\s*(\S.*)?")
_THOUSANDS: Final = re.compile(r"[+-]?[1-9]\d{0,2},\d{3}")
"""A number whose comma could be either a decimal mark or a thousands separator."""

_MAX_NUMBER_LENGTH: Final = 6
"""The preferred maximum length of a formatted number, so that 1 GB is not written as 953.67431640625 MiB."""


@dataclass(frozen=True)
class Dimension:
    """One kind of quantity.

    Args:
        name: the name of the quantity, for error messages.
        units: each unit's size in the base unit, largest first; `format` uses only these units.
        example: an example value, for error messages.
        words: case-insensitive aliases of units, in lower case, and their sizes.
        symbols: case-sensitive aliases of units, and their sizes.
        readings: ambiguous names, and the units that each may stand for.
    """

    name: str
    units: Mapping[str, Decimal]
    example: str
    words: Mapping[str, Decimal] = field(default_factory=dict)
    symbols: Mapping[str, Decimal] = field(default_factory=dict)
    readings: Mapping[str, tuple[str, ...]] = field(default_factory=dict)

    def parse(self, text: object) -> float:
        """Return the value in base units.

        Raises:
            ValueError: the text is not a number with a unit of this dimension; the message suggests the fix.
        """
        if isinstance(text, int | float) and not isinstance(text, bool):
            raise ValueError(
                f"expected a {self.name} with its unit, such as '{self.example}'; got the bare number {text}"
            )
        match = _QUANTITY.fullmatch(text.strip()) if isinstance(text, str) and len(text) <= 64 else None
        if match is None:
            raise self._parse_error(text)
        number, unit = match.groups()
        size = self.units.get(unit) or self.symbols.get(unit) or self.words.get((unit or "").lower())
        if size is None:
            raise self._parse_error(text, self._unit_advice(number, unit))
        if _THOUSANDS.fullmatch(number):
            raise self._parse_error(
                text, _format_proposals(f"{number.replace(',', mark)} {unit}" for mark in ("", "."))
            )
        try:
            value = float(Decimal(number.replace(",", ".")) * size)
        except (DecimalException, OverflowError):
            raise self._parse_error(text) from None
        if not 0 <= value < float("inf"):
            raise ValueError(
                f"expected a {self.name} of at least 0, such as '{self.example}'; got {format_value(text)}"
            )
        return value

    def _parse_error(self, text: object, advice: str = "") -> ValueError:
        got = f"{format_value(text)}: {advice}" if advice else format_value(text)
        return ValueError(f"expected a {self.name} such as '{self.example}'; got {got}")

    def _unit_advice(self, number: str, unit: str | None) -> str:
        if unit is None:
            return f"the unit is missing; one of {', '.join(self.units)}"
        if unit in self.readings:
            return _format_proposals(f"{number} {reading}" for reading in self.readings[unit])
        same = [known for known in self.units if known.lower() == unit.lower()]
        if same:
            return _format_proposals([f"{number} {same[0]}"])
        return f"no such unit; one of {', '.join(self.units)}"

    def format(self, value: float) -> str:
        """Format a value in the most readable unit, such that `parse` recovers the exact value."""
        exact = Decimal(repr(float(value)))
        texts = [
            (_format_decimal(exact / scale), unit)
            for unit, scale in self.units.items()
            if exact >= scale and float(Decimal(_format_decimal(exact / scale)) * scale) == value
        ]
        for number, unit in [text for text in texts if len(text[0]) <= _MAX_NUMBER_LENGTH] or texts:
            return f"{number} {unit}"
        base = next(unit for unit, scale in self.units.items() if scale == 1)
        return f"{_format_decimal(exact)} {base}"


def _format_proposals(proposals: Iterable[str]) -> str:
    return "write " + " or ".join(f"'{proposal}'" for proposal in proposals)


def _format_decimal(number: Decimal) -> str:
    text = format(number.normalize(), "f")
    return text if len(text) <= 24 else str(number.normalize())


_SI: Final = {
    "T": Decimal(10) ** 12,
    "G": Decimal(10) ** 9,
    "M": Decimal(10) ** 6,
    "k": Decimal(10) ** 3,
    "": Decimal(1),
}
_BINARY: Final = {"Ti": Decimal(1024) ** 4, "Gi": Decimal(1024) ** 3, "Mi": Decimal(1024) ** 2, "Ki": Decimal(1024)}


def _unit_spellings(prefixes: Mapping[str, Decimal], *endings: str, size: int = 1) -> dict[str, Decimal]:
    """Return the sizes of every prefix with every ending; `K` stands for `k`, too."""
    spelled = {**prefixes, **({"K": prefixes["k"]} if "k" in prefixes else {})}
    return {prefix + ending: size * scale for (prefix, scale), ending in product(spelled.items(), endings)}


def _lowercase_keys(symbols: Mapping[str, Decimal]) -> dict[str, Decimal]:
    return {name.lower(): size for name, size in symbols.items()}


TIME = Dimension(
    "time",
    {
        "h": Decimal(3600),
        "min": Decimal(60),
        "s": Decimal(1),
        "ms": Decimal("1e-3"),
        "us": Decimal("1e-6"),
        "ns": Decimal("1e-9"),
    },
    "50 us",
    {
        **dict.fromkeys(("d", "day", "days"), Decimal(86400)),
        **dict.fromkeys(("hr", "hrs", "hour", "hours"), Decimal(3600)),
        **dict.fromkeys(("min", "mins", "minute", "minutes"), Decimal(60)),
        **dict.fromkeys(("sec", "secs", "second", "seconds"), Decimal(1)),
        **dict.fromkeys(("msec", "msecs", "millisecond", "milliseconds"), Decimal("1e-3")),
        **dict.fromkeys(("usec", "usecs", "microsecond", "microseconds"), Decimal("1e-6")),
        **dict.fromkeys(("nsec", "nsecs", "nanosecond", "nanoseconds"), Decimal("1e-9")),
    },
    {"\N{MICRO SIGN}s": Decimal("1e-6"), "\N{GREEK SMALL LETTER MU}s": Decimal("1e-6")},
    {"m": ("min", "ms")},
)

_SI_MULTIPLES: Final = {prefix: size for prefix, size in _SI.items() if prefix}
_BITS: Final = ("bit", "bits", "bit/s", "bits/s", "bit/sec", "bits/sec")
_BYTES: Final = ("byte/s", "bytes/s", "byte/sec", "bytes/sec")

BANDWIDTH = Dimension(
    "bandwidth",
    {f"{prefix}bit/s": size for prefix, size in _SI.items()},
    "10 Gbit/s",
    _lowercase_keys(
        {**_unit_spellings({**_SI, **_BINARY}, *_BITS), **_unit_spellings({**_SI, **_BINARY}, *_BYTES, size=8)}
    ),
    {
        **_unit_spellings({**_SI, **_BINARY}, "b/s", "bps"),
        **_unit_spellings({**_SI, **_BINARY}, "B/s", "Bps", size=8),
        **_unit_spellings(_SI_MULTIPLES, "", "b", "bE"),
        **{f"{prefix.lower()}bps": size for prefix, size in _SI.items()},
    },
    {
        unit: (f"{prefix}bit/s", f"{prefix}B/s")
        for prefix in _SI_MULTIPLES
        for unit in (f"{prefix}B", f"{prefix.upper()}BPS", f"{prefix.lower()}b/s", f"{prefix.lower()}b")
        if unit not in ("kb", "kb/s")
    },
)

SIZE = Dimension(
    "size",
    {**_unit_spellings(_BINARY, "B"), **{f"{prefix}B": size for prefix, size in _SI.items()}},
    "25 MiB",
    _lowercase_keys({**_unit_spellings({**_SI, **_BINARY}, "byte", "bytes"), **_unit_spellings(_BINARY, "B")}),
    readings={
        **dict.fromkeys(("KB", "K", "k"), ("kB", "KiB")),
        **{prefix: (f"{prefix}B", f"{prefix}iB") for prefix in ("M", "G", "T")},
    },
)

_FLOP_PREFIXES: Final = {"P": Decimal(10) ** 15, **_SI}

FLOP_RATE = Dimension(
    "rate",
    {f"{prefix}FLOP/s": size for prefix, size in _FLOP_PREFIXES.items()},
    "10 TFLOP/s",
    _lowercase_keys(_unit_spellings(_FLOP_PREFIXES, "FLOP", "FLOPS", "FLOP/s", "FLOPS/s")),
)


THROUGHPUT = Dimension(
    "throughput",
    {f"{prefix}B/s": size for prefix, size in _SI.items()},
    "2 GB/s",
    _lowercase_keys(
        {
            **_unit_spellings({**_SI, **_BINARY}, *_BYTES),
            **{name: size / 8 for name, size in _unit_spellings(_SI, *_BITS).items()},
        }
    ),
    {
        **_unit_spellings({**_SI, **_BINARY}, "B", "Bps", "B/s"),
        **{name: size / 8 for name, size in _unit_spellings(_SI, "b/s", "bps").items()},
    },
)


def _quantity_type(dimension: Dimension) -> Any:
    """Return a pydantic type: a float in base units that reads and writes text with a unit."""
    schema = {"type": "string", "format": dimension.name, "examples": [dimension.example]}
    serializer = PlainSerializer(dimension.format, return_type=str)
    return Annotated[float, BeforeValidator(dimension.parse), serializer, WithJsonSchema(schema)]


Duration = _quantity_type(TIME)
"""Seconds; written `50 us` in YAML."""

Bandwidth = _quantity_type(BANDWIDTH)
"""Bits per second; written `10 Gbit/s` in YAML."""

Size = _quantity_type(SIZE)
"""Bytes; written `25 MiB` in YAML."""

FlopRate = _quantity_type(FLOP_RATE)
"""Floating-point operations per second; written `10 TFLOP/s` in YAML."""

Throughput = _quantity_type(THROUGHPUT)
"""Bytes that a machine processes per second; written `2 GB/s` in YAML."""

_SHOWN_TIME_UNITS: Final = {"days": 86400.0, "h": 3600.0, "min": 60.0, "s": 1.0, "ms": 1e-3, "us": 1e-6}


def time_text(seconds: float, digits: int = 3) -> str:
    """Format a duration for people, with `digits` significant digits; `TIME.format` is exact.

    Example:
        >>> time_text(0.0421), time_text(90), time_text(5 * 3600), time_text(290, digits=1)
        ('42.1 ms', '90 s', '5 h', '5 min')
    """
    return rounded_quantity(seconds, *time_unit(seconds), digits)


def time_left_text(seconds: float) -> str:
    """Format a predicted wait, which is too uncertain for a third digit or for fractions of a second.

    Example:
        >>> time_left_text(0.3), time_left_text(4.2), time_left_text(615), time_left_text(9000)
        ('0 s', '4 s', '10 min', '2.5 h')
    """
    return time_text(round(seconds, 0), digits=2)


def time_unit(seconds: float) -> tuple[str, float]:
    """Return the name and the size [s] of the unit that suits a duration."""
    units = {unit: size for unit, size in _SHOWN_TIME_UNITS.items() if size <= 1 or seconds >= 2 * size}
    return largest_unit(seconds or 1.0, units)


def largest_unit(value: float, units: Mapping[str, float]) -> tuple[str, float]:
    """Return the first of the descending `units` in which a value rounds to at least 1, or else the last."""
    fitting = ((unit, size) for unit, size in units.items() if float(f"{value / size:.3g}") >= 1)
    return next(fitting, list(units.items())[-1])


def rounded_quantity(value: float, unit: str, size: float, digits: int = 3) -> str:
    """Format a value in a unit of the given size, with `digits` significant digits."""
    number = float(f"{value / size:.{digits}g}")
    return f"{number:g} {unit}"


def horizon(now: float) -> float:
    """Return the latest scheduled time that counts as reached at `now`, allowing for rounding in the clock [s].

    Example:
        >>> now = 0.1 + 0.7
        >>> now >= 0.8, horizon(now) >= 0.8
        (False, True)
    """
    return now * (1 + ROUNDING)


def since(begin: float, time: float) -> float:
    """Return `time - begin` [s], rounded to the digits that are significant for timestamps of that magnitude.

    Example:
        >>> 1700000000.4 - 1700000000.3, since(1700000000.3, 1700000000.4)
        (0.10000014305114746, 0.1)
    """
    return round(time - begin, int(-math.log10(math.ulp(time))))
