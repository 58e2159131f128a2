"""Networks as graphs: named hosts and switches, cables between any two of them, and the shortest routes."""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from operator import or_
from typing import Annotated, Final, Literal, NotRequired

from pydantic import ConfigDict, Field, with_config
from typing_extensions import TypedDict

from psgdsim.base.errors import nearest, shown
from psgdsim.base.units import Bandwidth, Duration
from psgdsim.topologies.base import Link
from psgdsim.topologies.cables import Row, cables
from psgdsim.topologies.names import Name
from psgdsim.topologies.shortest import Shortest
from psgdsim.topologies.wiring import capacity

_LISTED: Final = 12
_AT_ONCE: Final = 4096
_USUAL_NBITS: Final = 8e6
"""The message size that routes are optimised for: 1 MB."""


@with_config(ConfigDict(extra="forbid", strict=True))
class Cable(TypedDict):
    """A link between two hosts or switches."""

    src: Annotated[Name, Field(description="one end")]
    dst: Annotated[Name, Field(description="the other end")]
    bandwidth: NotRequired[Annotated[Bandwidth | None, Field(description="its capacity; null for no limit")]]
    latency: NotRequired[Annotated[Duration, Field(description="one way")]]
    duplex: NotRequired[
        Annotated[
            Literal["full", "shared"],
            Field(description="full (the default): each direction has the bandwidth for itself; shared: both share it"),
        ]
    ]


class Graph:
    """Hosts and switches joined by links, with shortest routes.

    Args:
        names: the names of all hosts and switches, the hosts first.
        rows: the descriptions of the links (see `cables`).
        source: the location of the names and links, if they share one; it prefixes error messages.

    Attributes:
        links: for each cable, one link per direction or one shared link.
        route: `(src, dst)`, by name -> the links of the shortest route.

    Raises:
        ValueError: a name is duplicated or unknown, a link joins a node to itself, or a bandwidth is 0.
    """

    def __init__(self, names: Sequence[str], rows: Iterable[Row], source: str | None = None) -> None:
        self._out: dict[str, dict[str, int]] = {name: {} for name in names}
        self._names, self._source = names, source
        if len(self._out) < len(names):
            twice = next(name for name, count in Counter(names).items() if count > 1)
            raise ValueError(
                f"{source or 'hosts'}: expected every name once, among hosts and switches; got {shown(twice)} twice"
            )
        joined = cables(map(self._checked, rows))
        self.links = [link for cable in joined for link in cable.links]
        costs = [_cost(link) for link in self.links]
        are_shared = [cable.is_shared for cable in joined for _ in cable.links]
        for i, link in enumerate(self.links):
            for src, dst in ((link.src, link.dst), (link.dst, link.src))[: 1 + are_shared[i]]:
                other = self._out[src].setdefault(dst, i)
                self._out[src][dst] = min(other, i, key=costs.__getitem__)
        self.route = Shortest(self._out, costs).route

    def _checked(self, row: Row) -> Row:
        ends = row.src, row.dst
        for end in ends:
            if end not in self._out:
                raise ValueError(f"{row.place}: nothing is called {shown(end)}; {hint(end, self._out)}")
        if ends[0] == ends[1]:
            raise ValueError(f"{row.place}: expected two different ends; got {shown(ends[0])} twice")
        capacity(row.bandwidth, f"{row.place}: bandwidth")
        return row

    def check_connected(self, hosts: Iterable[str]) -> None:
        """Raise `ValueError` unless every host can reach every other."""
        back: dict[str, list[str]] = {name: [] for name in self._names}
        for src, near in self._out.items():
            for dst in near:
                back[dst].append(src)
        first, others = self._names[0], list(hosts)
        for reached, is_from_first in ((_reached(first, self._out), True), (_reached(first, back), False)):
            missing = next((host for host in others if host not in reached), None)
            if missing is not None:
                src, dst = (first, missing) if is_from_first else (missing, first)
                raise ValueError(
                    f"{self._source or 'links'}: expected a route between all hosts; got none from "
                    f"{shown(src)} to {shown(dst)}"
                )

    def centre(self, candidates: Sequence[str], hosts: Sequence[str]) -> str:
        """Return the candidate with the smallest total hop count to all hosts."""
        nearness = dict.fromkeys(candidates, 0)
        for start in range(0, len(hosts), _AT_ONCE):
            # For each node, a bit set of the hosts within 0, 1, 2, ... hops; each step advances all nodes at once.
            within = dict.fromkeys(self._names, 0)
            within |= {host: 1 << i for i, host in enumerate(hosts[start : start + _AT_ONCE])}
            before: dict[str, int] = {}
            while within != before:
                for name in candidates:
                    nearness[name] += within[name].bit_count()
                before = within
                within = {
                    name: functools.reduce(or_, map(before.__getitem__, near), before[name])
                    for name, near in self._out.items()
                }
        return max(candidates, key=nearness.__getitem__)


def _reached(start: str, near: Mapping[str, Iterable[str]]) -> dict[str, None]:
    """Return all nodes that are reachable from `start`."""
    reached = {start: None}
    todo = [start]
    while todo:
        new = dict.fromkeys(name for name in near[todo.pop()] if name not in reached)
        reached |= new
        todo += new
    return reached


def _cost(link: Link) -> int:
    """Return the time for a typical message to cross a link, in whole femtoseconds so that sums are exact."""
    return round((link.latency + _USUAL_NBITS / link.bandwidth) * 1e15)


def hint(wrong: str, names: Collection[str]) -> str:
    """Return a hint at the intended name; if there are many names, mention only the closest."""
    text = nearest(wrong, names)
    if len(names) <= _LISTED:
        return text
    return text.split(" (")[0] if text.startswith("did you") else f"none of {len(names)} names is like it"
