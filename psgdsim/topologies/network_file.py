"""Networks in files: GraphML, and edge lists with a link on each line.

Files are untrusted: their size is bounded, and XML may not declare entities.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, NamedTuple

from psgdsim.base.errors import format_value
from psgdsim.base.io.files import read_text
from psgdsim.topologies.cables import LinkRow
from psgdsim.topologies.edge_list import read_edge_list
from psgdsim.topologies.graph import suggest_name
from psgdsim.topologies.graphml import read_graphml
from psgdsim.topologies.written import NO_DEFAULTS, LinkDefaults, ParsedNetwork

MAX_NBYTES: Final = 2**23

_EDGE_LIST_SUFFIXES: Final = (".edges", ".edgelist", ".csv", ".tsv", ".txt")
_READERS: Final[dict[str, Callable[[str, str, LinkDefaults], ParsedNetwork]]] = {
    ".graphml": read_graphml,
    **dict.fromkeys(_EDGE_LIST_SUFFIXES, read_edge_list),
}


class NetworkDescription(NamedTuple):
    """The description of a network.

    Args:
        hosts: the names of the hosts.
        switches: the names of the switches.
        rows: the descriptions of the links.
        source: the file that describes the network, if any, which prefixes error messages.
    """

    hosts: tuple[str, ...]
    switches: tuple[str, ...]
    rows: tuple[LinkRow, ...]
    source: str | None = None


def read_network(path: str, switches: tuple[str, ...] = (), defaults: LinkDefaults = NO_DEFAULTS) -> NetworkDescription:
    """Return the network in a file.

    Args:
        path: a GraphML file (`.graphml`) or an edge list (`.edges`, `.edgelist`, `.csv`, `.tsv`, `.txt`) of at most
            8 MiB; a relative path is resolved against the working directory.
        switches: names, or patterns such as `leaf*`, of switches that the file does not mark as switches.
        defaults: the values for attributes that a link omits.

    Raises:
        ValueError: the file is unreadable or invalid; the message names the line.
    """
    suffix = Path(path).suffix.lower()
    if suffix not in _READERS:
        raise ValueError(f"file: expected a name that ends in {', '.join(_READERS)}; got {format_value(path)}")
    try:
        text = read_text(path, MAX_NBYTES)
    except ValueError as error:
        raise ValueError(f"file: {error}") from None
    return _parse_network(path, text, switches, defaults)


@functools.lru_cache(maxsize=2)  # a scenario's parts are built several times
def _parse_network(path: str, text: str, patterns: tuple[str, ...], defaults: LinkDefaults) -> NetworkDescription:
    source = f"file: {path}"
    nodes, links = _READERS[Path(path).suffix.lower()](source, text, defaults)
    names = [name for name, _ in nodes]
    listed = _match_switches(patterns, names)
    switches = {name for name, is_switch in nodes if is_switch or name in listed}
    hosts = tuple(name for name in names if name not in switches)
    if not hosts:
        raise ValueError(f"{source}: expected at least one host; there are {len(switches)} switches and no host")
    return NetworkDescription(hosts, tuple(name for name in names if name in switches), tuple(links), source)


def _match_switches(patterns: tuple[str, ...], names: list[str]) -> set[str]:
    known, switches = set(names), set[str]()
    for pattern in patterns:
        matches = {pattern} if pattern in known else {name for name in names if fnmatchcase(name, pattern)}
        if not matches:
            raise ValueError(
                f"switches: nothing in the file is called {format_value(pattern)}; {suggest_name(pattern, names)}"
            )
        switches |= matches
    return switches
