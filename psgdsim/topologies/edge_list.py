"""Edge lists: tables with a link in each row, or what networkx writes."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from typing import Any, Final

from psgdsim.base.errors import shown
from psgdsim.base.io.files import decode
from psgdsim.base.tables.schema import Column, parse_table
from psgdsim.base.units import TIME
from psgdsim.topologies.names import checked_name
from psgdsim.topologies.wiring import MAX_HOSTS, room
from psgdsim.topologies.written import LINK, Defaults, Written, bandwidth, is_shared, link, said

_COLUMNS: Final = (
    Column("src", checked_name, ("source", "from", "node1", "u"), has_numbers=False),
    Column("dst", checked_name, ("target", "destination", "to", "node2", "v"), has_numbers=False),
    Column("bandwidth", bandwidth, ("capacity", "rate", "speed"), default=None),
    Column("latency", TIME.parse, ("delay",), default=None),
    Column("duplex", is_shared, has_numbers=False, default=None),
)

_MEANT: Final = {
    "bandwidth": re.compile(r"(bandwidth|capacity|rate|speed|throughput|bw|[kmg]bps)(\b|_)", re.IGNORECASE),
    "latency": re.compile(r"(latency|delay|lat|rtt|ping)(\b|_)", re.IGNORECASE),
}
"""Attributes of networkx that a default must not silently replace."""

_HEAD: Final = 50
"""The number of lines searched for the first link, below any comments."""

_MAX_ATTRIBUTES: Final = 10_000


def read_edge_list(source: str, data: bytes, defaults: Defaults) -> Written:
    """Return the network in an edge list.

    Args:
        source: the file's name; messages begin with it.
        data: the content of the file.
        defaults: the values for attributes that a link omits.

    Raises:
        ValueError: the edge list is invalid; the message names the line.
    """
    try:
        text = decode(data)
    except ValueError as error:
        raise ValueError(f"{source}:{error}") from None
    is_from_networkx = any(map(_parts, text.splitlines()[:_HEAD]))
    rows = _from_networkx(source, text) if is_from_networkx else _from_table(source, text)
    links = [link(f"{source}:{line}: {src} to {dst}", (src, dst), values, defaults) for line, src, dst, values in rows]
    room(len(links), source, "links")
    names = dict.fromkeys(name for row in links for name in (row.src, row.dst))
    return Written([(name, False) for name in names], links)


_Rows = Iterator[tuple[int, str, str, dict[str, Any]]]


def _from_table(source: str, text: str) -> _Rows:
    for line, (src, dst, *values) in parse_table(text, _COLUMNS, MAX_HOSTS, source):
        yield line, src, dst, {key: value for key, value in zip(LINK, values, strict=True) if value is not None}


def _from_networkx(source: str, text: str) -> _Rows:
    for line, row in enumerate(text.splitlines(), start=1):
        if not row.strip() or row.startswith("#"):
            continue
        try:
            parts = _parts(row)
            if parts is None:
                raise ValueError(f"expected two names and attributes, a b {{...}}, as in other lines; got {shown(row)}")
            src, dst, values = checked_name(parts[0]), checked_name(parts[1]), _attributes(parts[2])
        except ValueError as error:
            raise ValueError(f"{source}:{line}: {error}") from None
        place = f"{source}:{line}: {src} to {dst}"
        known = said(place, values, LINK)
        for key, form in _MEANT.items():
            if key not in known and (odd := next(filter(form.match, values), None)):
                raise ValueError(f"{place}: unknown attribute {shown(odd)}; expected {key!r}, a text with its unit")
        yield line, src, dst, known


def _parts(row: str) -> tuple[str, str, str] | None:
    """Split a line in the default format of `networkx.write_edgelist` into two names and a dictionary."""
    ends, _, attributes = row.rstrip().partition("{")
    names = ends[:-1].split(ends[-1]) if ends else []
    return (names[0], names[1], f"{{{attributes}") if len(names) == 2 and attributes.endswith("}") else None


def _attributes(text: str) -> dict[str, object]:
    """Parse a dictionary of literals without evaluating any code."""
    if len(text) > _MAX_ATTRIBUTES:
        raise ValueError(f"expected attributes of at most {_MAX_ATTRIBUTES} characters; got {len(text)}")
    try:
        return {str(key): value for key, value in ast.literal_eval(text).items()}
    except (ValueError, SyntaxError, TypeError, MemoryError, RecursionError):
        raise ValueError(f"expected attributes such as {{'bandwidth': '1 Gbit/s'}}; got {shown(text)}") from None
