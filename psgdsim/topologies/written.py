"""Attribute parsers and result types that all network file formats share."""

from __future__ import annotations

import difflib
import functools
import math
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import nearest, shown
from psgdsim.base.units import BANDWIDTH, TIME
from psgdsim.topologies.cables import Row

_ALIKE: Final = 0.8
"""How similar an attribute's name must be to one of ours to be a misspelling of it, as `difflib` measures it."""


class Written(NamedTuple):
    """A network as described in a file.

    Args:
        places: hosts and switches by name, with whether they are switches.
        links: the links between the nodes.
    """

    places: list[tuple[str, bool]]
    links: list[Row]


class Defaults(NamedTuple):
    """The default bandwidth [bit/s] and latency [s] of links, or None."""

    bandwidth: float | None = None
    latency: float | None = None


NO_DEFAULTS: Final = Defaults()


def bandwidth(value: object) -> float:
    """Return a bandwidth [bit/s], infinite for `null`."""
    if value == "null":
        return math.inf
    rate = BANDWIDTH.parse(value)
    if rate == 0:
        raise ValueError("expected more than 0 bit/s, or null for no limit; got 0 bit/s")
    return rate


def is_shared(value: object) -> bool:
    """Return whether both directions of a link share its bandwidth."""
    return choice(value, ("full", "shared")) == "shared"


def choice(value: object, valid: tuple[str, ...]) -> str:
    """Return `value` in lower case, after checking that it is in `valid`."""
    word = str(value).strip().lower()
    if word not in valid:
        raise ValueError(f"expected one of {', '.join(valid)}; got {shown(value)}")
    return word


LINK: Final[Mapping[str, Callable[[object], Any]]] = {
    "bandwidth": bandwidth,
    "latency": TIME.parse,
    "duplex": is_shared,
}
"""The attributes of a link, and their parsers."""


def said(place: str, values: Mapping[str, object], known: Mapping[str, Callable[[object], Any]]) -> dict[str, Any]:
    """Parse the known attributes, and ignore the many others that drawing tools add.

    Args:
        place: the location of the attributes, which prefixes error messages.
        values: all attributes, in any letter case.
        known: the known attributes, and their parsers.

    Raises:
        ValueError: an attribute is misspelt, or its value is not valid.
    """
    found = {}
    for title, value in values.items():
        key = title.lower()
        if key not in known:
            if _is_misspelt(key, tuple(known)):
                raise ValueError(f"{place}: unknown attribute {shown(title)}; {nearest(key, known)}")
            continue
        try:
            found[key] = known[key](value)
        except ValueError as error:
            raise ValueError(f"{place}: {key}: {error}") from None
    return found


@functools.lru_cache(maxsize=64)  # the same few keys at every link
def _is_misspelt(key: str, known: tuple[str, ...]) -> bool:
    return bool(difflib.get_close_matches(key, known, n=1, cutoff=_ALIKE))


def link(place: str, ends: tuple[str, str], values: Mapping[str, Any], defaults: Defaults) -> Row:
    """Build a link's row from its parsed attributes and the defaults.

    Raises:
        ValueError: its bandwidth or latency is missing and has no default.
    """
    known = {key: value for key, value in defaults._asdict().items() if value is not None} | dict(values)
    for key in ("bandwidth", "latency"):
        if key not in known:
            raise ValueError(f"{place}: {key}: required; a default for all links is topology.{key}")
    return Row(*ends, known["bandwidth"], known["latency"], is_shared=known.get("duplex", False), place=place)
