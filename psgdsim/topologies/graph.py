"""Networks as graphs: named hosts and switches, cables between any two nodes, and the shortest routes."""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from operator import or_
from typing import Annotated, Final, Literal, NotRequired

from pydantic import ConfigDict, Field, with_config
from typing_extensions import TypedDict

from psgdsim.base.errors import closest_name, format_value, name_hint
from psgdsim.base.units import Bandwidth, Duration
from psgdsim.topologies.base import Link
from psgdsim.topologies.cables import LinkRow, pair_into_cables
from psgdsim.topologies.names import NodeName
from psgdsim.topologies.shortest import ShortestRoutes
from psgdsim.topologies.wiring import link_capacity

_MAX_LISTED_NAMES: Final = 12
_HOSTS_PER_PASS: Final = 4096
_TYPICAL_MESSAGE_NBITS: Final = 8e6
"""The message size that routes are optimised for: 1 MB."""


@with_config(ConfigDict(extra="forbid", strict=True))
class Cable(TypedDict):
    """A link between two hosts or switches."""

    src: Annotated[NodeName, Field(description="one end")]
    dst: Annotated[NodeName, Field(description="the other end")]
    bandwidth: NotRequired[Annotated[Bandwidth | None, Field(description="its capacity; null for no limit")]]
    latency: NotRequired[Annotated[Duration, Field(description="one way")]]
    duplex: NotRequired[
        Annotated[
            Literal["full", "shared"],
            Field(description="full (the default): each direction has the bandwidth for itself; shared: both share it"),
        ]
    ]


class NetworkGraph:
    """Hosts and switches joined by links, with shortest routes.

    Args:
        names: the names of all hosts and switches, the hosts first.
        rows: the descriptions of the links (see `pair_into_cables`).
        source: the common location of the names and links, if any, which prefixes error messages.

    Attributes:
        links: for each cable, one link per direction or one shared link.
        route: `(src, dst)`, by name -> the links of the shortest route.

    Raises:
        ValueError: a name is duplicated or unknown, a link joins a node to itself, or a bandwidth is 0.
    """

    def __init__(self, names: Sequence[str], rows: Iterable[LinkRow], source: str | None = None) -> None:
        self._out_links: dict[str, dict[str, int]] = {name: {} for name in names}
        self._names, self._source = names, source
        if len(self._out_links) < len(names):
            duplicate = next(name for name, count in Counter(names).items() if count > 1)
            raise ValueError(
                f"{source or 'hosts'}: expected every name once, among hosts and switches; got "
                f"{format_value(duplicate)} twice"
            )
        all_cables = pair_into_cables(map(self._validate_row, rows))
        self.links = [link for cable in all_cables for link in cable.links]
        costs = [_link_cost(link) for link in self.links]
        are_shared = [cable.is_shared for cable in all_cables for _ in cable.links]
        for i, link in enumerate(self.links):
            for src, dst in ((link.src, link.dst), (link.dst, link.src))[: 1 + are_shared[i]]:
                other = self._out_links[src].setdefault(dst, i)
                self._out_links[src][dst] = min(other, i, key=costs.__getitem__)
        self.route = ShortestRoutes(self._out_links, costs).route

    def _validate_row(self, row: LinkRow) -> LinkRow:
        ends = row.src, row.dst
        for end in ends:
            if end not in self._out_links:
                raise ValueError(
                    f"{row.place}: nothing is called {format_value(end)}; {suggest_name(end, self._out_links)}"
                )
        if ends[0] == ends[1]:
            raise ValueError(f"{row.place}: expected two different ends; got {format_value(ends[0])} twice")
        link_capacity(row.bandwidth, f"{row.place}: bandwidth")
        return row

    def check_connected(self, hosts: Iterable[str]) -> None:
        """Raise `ValueError` unless every host can reach every other."""
        predecessors: dict[str, list[str]] = {name: [] for name in self._names}
        for src, neighbours in self._out_links.items():
            for dst in neighbours:
                predecessors[dst].append(src)
        first, others = self._names[0], list(hosts)
        for reached, is_from_first in (
            (_reachable_nodes(first, self._out_links), True),
            (_reachable_nodes(first, predecessors), False),
        ):
            missing = next((host for host in others if host not in reached), None)
            if missing is not None:
                src, dst = (first, missing) if is_from_first else (missing, first)
                raise ValueError(
                    f"{self._source or 'links'}: expected a route between all hosts; got none from "
                    f"{format_value(src)} to {format_value(dst)}"
                )

    def centre(self, candidates: Sequence[str], hosts: Sequence[str]) -> str:
        """Return the candidate with the smallest total hop count to all hosts."""
        nearness = dict.fromkeys(candidates, 0)
        for start in range(0, len(hosts), _HOSTS_PER_PASS):
            # For each node, a bit set of the hosts within 0, 1, 2, ... hops; each step advances all nodes at once.
            within = dict.fromkeys(self._names, 0)
            within |= {host: 1 << i for i, host in enumerate(hosts[start : start + _HOSTS_PER_PASS])}
            before: dict[str, int] = {}
            while within != before:
                for name in candidates:
                    nearness[name] += within[name].bit_count()
                before = within
                within = {
                    name: functools.reduce(or_, map(before.__getitem__, neighbours), before[name])
                    for name, neighbours in self._out_links.items()
                }
        return max(candidates, key=nearness.__getitem__)


def _reachable_nodes(start: str, neighbours: Mapping[str, Iterable[str]]) -> dict[str, None]:
    """Return all nodes that are reachable from `start`."""
    reached = {start: None}
    todo = [start]
    while todo:
        new = dict.fromkeys(name for name in neighbours[todo.pop()] if name not in reached)
        reached |= new
        todo += new
    return reached


def _link_cost(link: Link) -> int:
    """Return the time for a typical message to cross a link, in whole femtoseconds so that sums are exact."""
    return round((link.latency + _TYPICAL_MESSAGE_NBITS / link.bandwidth) * 1e15)


def suggest_name(wrong: str, names: Collection[str]) -> str:
    """Return a hint at the intended name; if there are many names, mention only the closest."""
    if len(names) <= _MAX_LISTED_NAMES:
        return name_hint(wrong, names)
    close = closest_name(wrong, names)
    return f"none of {len(names)} names is like it" if close is None else f"did you mean {close!r}?"
