"""Networks in files: GraphML, and edge lists with a link on each line.

Files are untrusted: their size is bounded, and XML may not declare entities.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, NamedTuple

from psgdsim.base.errors import shown
from psgdsim.base.io.files import read_bounded
from psgdsim.topologies.cables import Row
from psgdsim.topologies.edge_list import read_edge_list
from psgdsim.topologies.graph import hint
from psgdsim.topologies.graphml import read_graphml
from psgdsim.topologies.written import NO_DEFAULTS, Defaults, Written

MAX_NBYTES: Final = 2**23

_EDGE_LISTS: Final = (".edges", ".edgelist", ".csv", ".tsv", ".txt")
_READERS: Final[dict[str, Callable[[str, bytes, Defaults], Written]]] = {
    ".graphml": read_graphml,
    **dict.fromkeys(_EDGE_LISTS, read_edge_list),
}


class Network(NamedTuple):
    """The description of a network.

    Args:
        hosts: the names of the hosts.
        switches: the names of the switches.
        rows: the descriptions of the links.
        source: the file that describes the network, if any; it prefixes error messages.
    """

    hosts: tuple[str, ...]
    switches: tuple[str, ...]
    rows: tuple[Row, ...]
    source: str | None = None


def read_network(path: str, switches: tuple[str, ...] = (), defaults: Defaults = NO_DEFAULTS) -> Network:
    """Return the network in a file.

    Args:
        path: a GraphML file (`.graphml`) or an edge list (`.edges`, `.edgelist`, `.csv`, `.tsv`, `.txt`) of at most
            8 MiB; a relative one is looked for in the working directory.
        switches: names, or patterns such as `leaf*`, of switches that the file does not mark as switches.
        defaults: the values for attributes that a link omits.

    Raises:
        ValueError: the file is unreadable or invalid; the message names the line.
    """
    suffix = Path(path).suffix.lower()
    if suffix not in _READERS:
        raise ValueError(f"file: expected a name that ends in {', '.join(_READERS)}; got {shown(path)}")
    try:
        data = read_bounded(path, MAX_NBYTES)
    except ValueError as error:
        raise ValueError(f"file: {error}") from None
    return _network(path, data, switches, defaults)


@functools.lru_cache(maxsize=2)  # a scenario's parts are built several times
def _network(path: str, data: bytes, patterns: tuple[str, ...], defaults: Defaults) -> Network:
    source = f"file: {path}"
    places, links = _READERS[Path(path).suffix.lower()](source, data, defaults)
    names = [name for name, _ in places]
    listed = _matching(patterns, names)
    switches = {name for name, is_switch in places if is_switch or name in listed}
    hosts = tuple(name for name in names if name not in switches)
    if not hosts:
        raise ValueError(f"{source}: expected at least one host; there are {len(switches)} switches and no host")
    return Network(hosts, tuple(name for name in names if name in switches), tuple(links), source)


def _matching(patterns: tuple[str, ...], names: list[str]) -> set[str]:
    known, found = set(names), set[str]()
    for pattern in patterns:
        matches = {pattern} if pattern in known else {name for name in names if fnmatchcase(name, pattern)}
        if not matches:
            raise ValueError(f"switches: nothing in the file is called {shown(pattern)}; {hint(pattern, names)}")
        found |= matches
    return found
