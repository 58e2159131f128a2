"""Attribute parsers and result types that all network file formats share."""

from __future__ import annotations

import difflib
import functools
import math
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_value, name_hint
from psgdsim.base.units import BANDWIDTH, TIME
from psgdsim.topologies.cables import LinkRow

_MISSPELLING_CUTOFF: Final = 0.8
"""The `difflib` similarity to a known attribute name at which a name counts as a misspelling."""


class ParsedNetwork(NamedTuple):
    """A network as described in a file.

    Args:
        nodes: a `(name, is_switch)` pair for each host and switch.
        links: the links between the nodes.
    """

    nodes: list[tuple[str, bool]]
    links: list[LinkRow]


class LinkDefaults(NamedTuple):
    """The default bandwidth [bit/s] and latency [s] of links, or None."""

    bandwidth: float | None = None
    latency: float | None = None


NO_DEFAULTS: Final = LinkDefaults()


def parse_bandwidth(value: object) -> float:
    """Return a bandwidth [bit/s], infinite for `null`."""
    if value == "null":
        return math.inf
    rate = BANDWIDTH.parse(value)
    if rate == 0:
        raise ValueError("expected more than 0 bit/s, or null for no limit; got 0 bit/s")
    return rate


def is_shared_duplex(value: object) -> bool:
    """Return whether both directions of a link share the bandwidth."""
    return parse_choice(value, ("full", "shared")) == "shared"


def parse_choice(value: object, valid: tuple[str, ...]) -> str:
    """Return `value` in lower case, after checking that it is in `valid`."""
    word = str(value).strip().lower()
    if word not in valid:
        raise ValueError(f"expected one of {', '.join(valid)}; got {format_value(value)}")
    return word


LINK_PARSERS: Final[Mapping[str, Callable[[object], Any]]] = {
    "bandwidth": parse_bandwidth,
    "latency": TIME.parse,
    "duplex": is_shared_duplex,
}
"""The attributes of a link, and their parsers."""


def parse_attributes(
    place: str, values: Mapping[str, object], parsers: Mapping[str, Callable[[object], Any]]
) -> dict[str, Any]:
    """Parse the known attributes, and ignore the many others that drawing tools add.

    Args:
        place: the location of the attributes, which prefixes error messages.
        values: all attributes, in any letter case.
        parsers: the known attributes, and their parsers.

    Raises:
        ValueError: an attribute is misspelt, or its value is not valid.
    """
    parsed = {}
    for title, value in values.items():
        key = title.lower()
        if key not in parsers:
            if _is_misspelt(key, tuple(parsers)):
                raise ValueError(f"{place}: unknown attribute {format_value(title)}; {name_hint(key, parsers)}")
            continue
        try:
            parsed[key] = parsers[key](value)
        except ValueError as error:
            raise ValueError(f"{place}: {key}: {error}") from None
    return parsed


@functools.lru_cache(maxsize=64)  # the same few keys at every link
def _is_misspelt(key: str, known: tuple[str, ...]) -> bool:
    return bool(difflib.get_close_matches(key, known, n=1, cutoff=_MISSPELLING_CUTOFF))


def make_link_row(place: str, ends: tuple[str, str], values: Mapping[str, Any], defaults: LinkDefaults) -> LinkRow:
    """Build a link's row from the parsed attributes and the defaults.

    Raises:
        ValueError: the bandwidth or latency is missing and has no default.
    """
    attributes = {key: value for key, value in defaults._asdict().items() if value is not None} | dict(values)
    for key in ("bandwidth", "latency"):
        if key not in attributes:
            raise ValueError(f"{place}: {key}: required; a default for all links is topology.{key}")
    return LinkRow(
        *ends, attributes["bandwidth"], attributes["latency"], is_shared=attributes.get("duplex", False), place=place
    )
