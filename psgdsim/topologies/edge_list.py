"""Edge lists: tables with a link in each row, or networkx's output format."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from typing import Any, Final

from psgdsim.base.errors import format_value
from psgdsim.base.tables.schema import ColumnSpec, parse_table
from psgdsim.base.units import TIME
from psgdsim.topologies.names import validate_name
from psgdsim.topologies.wiring import MAX_HOSTS, check_count
from psgdsim.topologies.written import (
    LINK_PARSERS,
    LinkDefaults,
    ParsedNetwork,
    is_shared_duplex,
    make_link_row,
    parse_attributes,
    parse_bandwidth,
)

_COLUMNS: Final = (
    ColumnSpec("src", validate_name, ("source", "from", "node1", "u"), has_numbers=False),
    ColumnSpec("dst", validate_name, ("target", "destination", "to", "node2", "v"), has_numbers=False),
    ColumnSpec("bandwidth", parse_bandwidth, ("capacity", "rate", "speed"), default=None),
    ColumnSpec("latency", TIME.parse, ("delay",), default=None),
    ColumnSpec("duplex", is_shared_duplex, has_numbers=False, default=None),
)

_LOOKALIKE_ATTRIBUTES: Final = {
    "bandwidth": re.compile(r"(bandwidth|capacity|rate|speed|throughput|bw|[kmg]bps)(\b|_)", re.IGNORECASE),
    "latency": re.compile(r"(latency|delay|lat|rtt|ping)(\b|_)", re.IGNORECASE),
}
"""Attributes of networkx that a default must not silently replace."""

_NUM_HEAD_LINES: Final = 50
"""The number of lines searched for the first link, below any comments."""

_MAX_ATTRIBUTE_CHARS: Final = 10_000


def read_edge_list(source: str, text: str, defaults: LinkDefaults) -> ParsedNetwork:
    """Return the network in an edge list.

    Args:
        source: the file's name, which prefixes error messages.
        text: the content of the file.
        defaults: the values for attributes that a link omits.

    Raises:
        ValueError: the edge list is invalid; the message names the line.
    """
    is_from_networkx = any(map(_split_networkx_line, text.splitlines()[:_NUM_HEAD_LINES]))
    rows = _parse_networkx_rows(source, text) if is_from_networkx else _parse_table_rows(source, text)
    links = [
        make_link_row(f"{source}:{line}: {src} to {dst}", (src, dst), values, defaults)
        for line, src, dst, values in rows
    ]
    check_count(len(links), source, "links")
    names = dict.fromkeys(name for row in links for name in (row.src, row.dst))
    return ParsedNetwork([(name, False) for name in names], links)


_EdgeRows = Iterator[tuple[int, str, str, dict[str, Any]]]


def _parse_table_rows(source: str, text: str) -> _EdgeRows:
    for line, (src, dst, *values) in parse_table(text, _COLUMNS, MAX_HOSTS, source):
        yield line, src, dst, {key: value for key, value in zip(LINK_PARSERS, values, strict=True) if value is not None}


def _parse_networkx_rows(source: str, text: str) -> _EdgeRows:
    for line, row in enumerate(text.splitlines(), start=1):
        if not row.strip() or row.startswith("#"):
            continue
        try:
            parts = _split_networkx_line(row)
            if parts is None:
                raise ValueError(
                    f"expected two names and attributes, a b {{...}}, as in other lines; got {format_value(row)}"
                )
            src, dst, values = validate_name(parts[0]), validate_name(parts[1]), _parse_literal_dict(parts[2])
        except ValueError as error:
            raise ValueError(f"{source}:{line}: {error}") from None
        place = f"{source}:{line}: {src} to {dst}"
        parsed = parse_attributes(place, values, LINK_PARSERS)
        for key, pattern in _LOOKALIKE_ATTRIBUTES.items():
            if key not in parsed and (lookalike := next(filter(pattern.match, values), None)):
                raise ValueError(
                    f"{place}: unknown attribute {format_value(lookalike)}; expected {key!r}, a text with its unit"
                )
        yield line, src, dst, parsed


def _split_networkx_line(row: str) -> tuple[str, str, str] | None:
    """Split a line in the default format of `networkx.write_edgelist` into two names and a dictionary."""
    ends, _, attributes = row.rstrip().partition("{")
    names = ends[:-1].split(ends[-1]) if ends else []
    return (names[0], names[1], f"{{{attributes}") if len(names) == 2 and attributes.endswith("}") else None


def _parse_literal_dict(text: str) -> dict[str, object]:
    """Parse a dictionary of literals without evaluating any code."""
    if len(text) > _MAX_ATTRIBUTE_CHARS:
        raise ValueError(f"expected attributes of at most {_MAX_ATTRIBUTE_CHARS} characters; got {len(text)}")
    try:
        return {str(key): value for key, value in ast.literal_eval(text).items()}
    except (ValueError, SyntaxError, TypeError, MemoryError, RecursionError):
        raise ValueError(f"expected attributes such as {{'bandwidth': '1 Gbit/s'}}; got {format_value(text)}") from None
