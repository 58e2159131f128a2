"""Names and patterns of links, and files with link properties over time."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from typing import Final, Literal, NoReturn

from psgdsim.base.errors import closest_name, format_value, name_hint, value_errors_as
from psgdsim.base.tables.schema import ColumnSpec, read_table
from psgdsim.base.units import BANDWIDTH, TIME
from psgdsim.topologies.base import Topology

LinkRow = tuple[float, str, float]
"""`(time, link, value)`: from this time [s] on the link, or all that match the pattern, have this value."""

LinkRows = Sequence[LinkRow]

MAX_NBYTES: Final = 2**26
MAX_ROWS: Final = 1_000_000
MAX_PATH: Final = 4096

_MAX_LISTED: Final = 12

_TIME: Final = ColumnSpec("time", TIME.parse, ("t", "timestamp"))
_LINK: Final = ColumnSpec("link", str, ("links",), has_numbers=False)
_VALUES: Final = {
    "bandwidth": ColumnSpec("bandwidth", BANDWIDTH.parse, ("capacity", "throughput", "rate", "speed")),
    "latency": ColumnSpec("latency", TIME.parse, ("delay",)),
}


def read_rows(path: str, quantity: Literal["bandwidth", "latency"]) -> list[LinkRow]:
    """Return the rows of a table with the columns `time`, `link` and `bandwidth` or `latency`.

    Args:
        path: the file, of at most 64 MiB and 1,000,000 rows, in any form that `tables.schema` reads; a relative path is
            looked for in the working directory.
        quantity: the name of the third column.

    Raises:
        ValueError: the file cannot be read, or has a row that is not valid; the message says which.
    """
    rows: list[LinkRow] = []
    with value_errors_as(ValueError, "path: "):
        for line, (time, link, value) in read_table(path, (_TIME, _LINK, _VALUES[quantity]), MAX_NBYTES, MAX_ROWS):
            if rows and time < rows[-1][0]:
                raise ValueError(
                    f"{path}:{line}: time: expected times in order; got {time:g} s after {rows[-1][0]:g} s"
                )
            rows.append((time, link, value))
    return rows


def matching_indices(key: str, pattern: str, names: Sequence[str], noun: str) -> list[int]:
    """Return the indices of the names that match a name or a pattern.

    Raises:
        ValueError: nothing matches; the message begins with the offending key.
    """
    indices = [i for i, name in enumerate(names) if name == pattern] or [
        i for i, name in enumerate(names) if fnmatchcase(name, pattern)
    ]
    return indices or _raise_no_match(key, pattern, names, noun)


def _raise_no_match(key: str, pattern: str, names: Sequence[str], noun: str) -> NoReturn:
    hint = name_hint(pattern, names) if len(names) <= _MAX_LISTED else _short_hint(pattern, names)
    raise ValueError(f"{key}: no {noun} is called {format_value(pattern)}; {hint}")


def _short_hint(wrong: str, names: Sequence[str]) -> str:
    close, pattern = closest_name(wrong, names), f"{names[0].split('.')[0]}.*"
    listed = f"valid: {', '.join(itertools.islice(names, _MAX_LISTED))}, ... or a pattern such as {pattern}"
    return listed if close is None else f"did you mean {close!r}? ({listed})"


def links_matching(key: str, patterns: Iterable[str], topology: Topology) -> tuple[int, ...]:
    """Return the indices of the links that match names or patterns (see `LinkNames`), without duplicates.

    Raises:
        ValueError: a pattern matches nothing; the message begins with the offending key.
    """
    indices: dict[int, None] = {}
    for pattern in patterns:
        links = topology.names.matching(pattern)
        indices |= dict.fromkeys(links or _raise_no_match(key, pattern, [link.name for link in topology.links], "link"))
    return tuple(indices)
