"""Links as users write them: one row per cable, or one row per direction."""

from __future__ import annotations

import itertools
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import NamedTuple

from psgdsim.topologies.base import Link


class Row(NamedTuple):
    """The description of a link in the user's input.

    Args:
        src: one end.
        dst: the other end.
        bandwidth: the bandwidth from `src` to `dst` [bit/s]; infinite if there is no limit.
        latency: the latency from `src` to `dst` [s].
        is_shared: whether both directions share the bandwidth.
        is_undirected: whether the row explicitly describes both directions, like an undirected edge of a graph; it is
            then never paired with another row.
        is_one_way: whether the row explicitly describes one direction, like a directed edge of a graph; the reverse
            link then exists only if another row describes it.
        place: its location in the input, which prefixes error messages.
    """

    src: str
    dst: str
    bandwidth: float
    latency: float
    is_shared: bool = False
    is_undirected: bool = False
    is_one_way: bool = False
    place: str = ""


class Cable(NamedTuple):
    """The connection between two nodes.

    Args:
        links: one link per direction, the forward one first, or a single link that both directions share.
        is_shared: whether both directions share one link.
    """

    links: tuple[Link, ...]
    is_shared: bool


def cables(rows: Iterable[Row]) -> list[Cable]:
    """Pair rows into cables.

    A row from a to b and a row from b to a are the two directions of one cable. An unpaired row is a symmetric cable,
    and two rows from a to b are two cables. With several rows between a and b, the n-th row in one direction is paired
    with the n-th row in the other, and the remaining rows are symmetric cables.

    Returns:
        The cables in order of first appearance. Link names are unique: those of parallel cables end in `#1`, `#2`, ...

    Example:
        >>> down, up = Row("cloud", "home", 1e8, 0.01), Row("home", "cloud", 1e7, 0.01)
        >>> [(link.name, link.bandwidth) for link in cables([down, up])[0].links]
        [('cloud->home', 100000000.0), ('home->cloud', 10000000.0)]
    """
    alone: dict[object, deque[list[Row]]] = defaultdict(deque)
    found: list[list[Row]] = []
    for row in rows:
        alike = row[2:4] if row.is_shared else None  # shared rows pair only if their values are equal
        if not row.is_undirected and alone[row.dst, row.src, alike]:
            alone[row.dst, row.src, alike].popleft().append(row)
            continue
        found.append([row])
        if not row.is_undirected:
            alone[row.src, row.dst, alike].append(found[-1])
    return list(_named([Cable(_links(*cable), cable[0].is_shared) for cable in found]))


def _links(there: Row, back: Row | None = None) -> tuple[Link, ...]:
    src, dst = there[:2]
    if there.is_shared:
        return (Link(f"{src}--{dst}", there.bandwidth, there.latency, src, dst),)
    forth = Link(f"{src}->{dst}", there.bandwidth, there.latency, src, dst)
    if back is None and there.is_one_way:
        return (forth,)
    back = back or there
    return forth, Link(f"{dst}->{src}", back.bandwidth, back.latency, dst, src)


def _named(found: list[Cable]) -> Iterator[Cable]:
    """Yield the cables, with duplicate link names numbered."""
    num = Counter(link.name for cable in found for link in cable.links)
    numbers = {name: itertools.count(1) for name, times in num.items() if times > 1}

    def named(link: Link) -> Link:
        if link.name not in numbers:
            return link
        names = (f"{link.name}#{number}" for number in numbers[link.name])
        return replace(link, name=next(name for name in names if name not in num))

    for cable in found:
        yield cable._replace(links=tuple(map(named, cable.links)))
