"""Links in user input: one row per cable, or one row per direction."""

from __future__ import annotations

import itertools
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import NamedTuple

from psgdsim.topologies.base import Link


class LinkRow(NamedTuple):
    """The description of a link in the user's input.

    Args:
        src: one end.
        dst: the other end.
        bandwidth: the bandwidth from `src` to `dst` [bit/s]; infinite if there is no limit.
        latency: the latency from `src` to `dst` [s].
        is_shared: whether both directions share the bandwidth.
        is_undirected: whether the row explicitly describes both directions, like an undirected edge of a graph; the row
            is then never paired with another row.
        is_one_way: whether the row explicitly describes one direction, like a directed edge of a graph; the reverse
            link then exists only if described by another row.
        place: the row's location in the input, which prefixes error messages.
    """

    src: str
    dst: str
    bandwidth: float
    latency: float
    is_shared: bool = False
    is_undirected: bool = False
    is_one_way: bool = False
    place: str = ""


class CableLinks(NamedTuple):
    """The connection between two nodes.

    Args:
        links: one link per direction, the forward one first, or a single link that both directions share.
        is_shared: whether both directions share one link.
    """

    links: tuple[Link, ...]
    is_shared: bool


def pair_into_cables(rows: Iterable[LinkRow]) -> list[CableLinks]:
    """Pair rows into cables.

    A row from a to b and a row from b to a are the two directions of one cable. An unpaired row is a symmetric cable,
    and two rows from a to b are two cables. With several rows between a and b, the n-th row in one direction is paired
    with the n-th row in the other, and the remaining rows are symmetric cables.

    Returns:
        The cables in order of first appearance. Link names are unique: the names of parallel cables end in `#1`, `#2`,
        ...

    Example:
        >>> down, up = LinkRow("cloud", "home", 1e8, 0.01), LinkRow("home", "cloud", 1e7, 0.01)
        >>> [(link.name, link.bandwidth) for link in pair_into_cables([down, up])[0].links]
        [('cloud->home', 100000000.0), ('home->cloud', 10000000.0)]
    """
    unpaired: dict[object, deque[list[LinkRow]]] = defaultdict(deque)
    cable_rows: list[list[LinkRow]] = []
    for row in rows:
        shared_values = row[2:4] if row.is_shared else None  # shared rows pair only if their values are equal
        if not row.is_undirected and unpaired[row.dst, row.src, shared_values]:
            unpaired[row.dst, row.src, shared_values].popleft().append(row)
            continue
        cable_rows.append([row])
        if not row.is_undirected:
            unpaired[row.src, row.dst, shared_values].append(cable_rows[-1])
    return list(_with_unique_names([CableLinks(_cable_links(*cable), cable[0].is_shared) for cable in cable_rows]))


def _cable_links(row: LinkRow, reverse_row: LinkRow | None = None) -> tuple[Link, ...]:
    src, dst = row[:2]
    if row.is_shared:
        return (Link(f"{src}--{dst}", row.bandwidth, row.latency, src, dst),)
    forward = Link(f"{src}->{dst}", row.bandwidth, row.latency, src, dst)
    if reverse_row is None and row.is_one_way:
        return (forward,)
    reverse_row = reverse_row or row
    return forward, Link(f"{dst}->{src}", reverse_row.bandwidth, reverse_row.latency, dst, src)


def _with_unique_names(all_cables: list[CableLinks]) -> Iterator[CableLinks]:
    """Yield the cables, with duplicate link names numbered."""
    name_counts = Counter(link.name for cable in all_cables for link in cable.links)
    numbers = {name: itertools.count(1) for name, times in name_counts.items() if times > 1}

    def make_unique(link: Link) -> Link:
        if link.name not in numbers:
            return link
        names = (f"{link.name}#{number}" for number in numbers[link.name])
        return replace(link, name=next(name for name in names if name not in name_counts))

    for cable in all_cables:
        yield cable._replace(links=tuple(map(make_unique, cable.links)))
