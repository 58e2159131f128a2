"""The layout of hosts and switches in a plot of a network."""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import zip_longest

from psgdsim.topologies.base import Topology

Point = tuple[float, float]

_DEPTH_OFFSET = (0.42, 0.3)
"""How far, right and up, the next layer of a three-dimensional grid is drawn."""


@dataclass(frozen=True)
class DrawnCable:
    """A connection between two nodes: both directions if they are equal, otherwise one direction.

    Args:
        src: a host or switch.
        dst: the other end.
        bandwidth: of each direction [bit/s].
        latency: one way [s].
        is_one_way: whether the cable is only the direction from `src` to `dst`.
        lane: the cable's index among the cables between the same two nodes.
    """

    src: str
    dst: str
    bandwidth: float
    latency: float
    is_one_way: bool
    lane: int = 0


def drawn_cables(topology: Topology) -> list[DrawnCable]:
    """Return the cables between hosts and switches, omitting loopbacks and links without named ends.

    A link that both directions share comes back as one cable, too.
    """
    order = {name: i for i, name in enumerate((*topology.hosts, *topology.switches))}
    kinds: dict[tuple[str, str], list[tuple[float, float]]] = defaultdict(list)
    for link in topology.links:
        if link.src != link.dst and link.src and link.dst:
            kinds[link.src, link.dst].append((link.bandwidth, link.latency))
    result = []
    for (src, dst), forward in kinds.items():
        back = kinds.get((dst, src), [])
        for lane, (kind, other) in enumerate(zip_longest(forward, back[: len(forward)])):
            is_one_way = other is not None and other != kind
            if other is None or is_one_way or order[src] < order[dst]:
                bandwidth, latency = kind
                result.append(DrawnCable(src, dst, bandwidth, latency, is_one_way, lane))
    return result


def shared_media(topology: Topology) -> list[str]:
    """Return the names of the shared media."""
    return [link.src for link in topology.links if link.src == link.dst and link.src in topology.switches]


def node_positions(topology: Topology) -> dict[str, Point]:
    """Return the position of each host and switch.

    Grids are drawn as grids, other networks without switches as a circle; hosts around switches that are all joined
    to each other as stars, other networks in levels with the hosts at the bottom.
    """
    near = _adjacency_lists(topology)
    if shared_media(topology):
        row = {host: (float(i), 0.0) for i, host in enumerate(topology.hosts)}
        return {**row, **dict.fromkeys(topology.switches, ((len(row) - 1) / 2, 1.0))}
    if not topology.switches:
        return (
            _grid_layout(topology)
            if len(topology.grid) in (2, 3)
            else _circle_layout(topology.hosts, len(topology.hosts) / 6)
        )
    levels = _nodes_by_level(topology, near)
    if len(levels) == 2 and len(levels[1]) != 2:
        return _star_layout(levels, near)
    return _layered_layout(levels, near)


def _adjacency_lists(topology: Topology) -> Mapping[str, list[str]]:
    near: dict[str, list[str]] = defaultdict(list)
    for cable in drawn_cables(topology):
        near[cable.src].append(cable.dst)
        near[cable.dst].append(cable.src)
    return near


def _grid_layout(topology: Topology) -> dict[str, Point]:
    """Lay out the hosts as a grid, rows from the top; the first of three dimensions is drawn as depth."""
    *outer, rows, columns = topology.grid
    points = {}
    for i, host in enumerate(topology.hosts):
        depth, row, column = i // (rows * columns), i // columns % rows, i % columns
        shift = (_DEPTH_OFFSET[0] * depth, _DEPTH_OFFSET[1] * depth) if outer else (0.0, 0.0)
        points[host] = (column * 1.4 + shift[0], -row * 1.2 + shift[1])
    return points


def _circle_layout(names: Sequence[str], radius: float) -> dict[str, Point]:
    """Return places on a circle, clockwise from the top."""
    angles = [math.tau * (0.25 - i / len(names)) for i in range(len(names))]
    points = [(radius * math.cos(angle), radius * math.sin(angle)) for angle in angles]
    return dict(zip(names, points, strict=True))


def _nodes_by_level(topology: Topology, near: Mapping[str, list[str]]) -> list[list[str]]:
    """Group the nodes by distance from the nearest host; level 0 has the hosts."""
    level = dict.fromkeys(topology.hosts, 0)
    queue = deque(topology.hosts)
    while queue:
        name = queue.popleft()
        for other in near[name]:
            if other not in level:
                level[other] = level[name] + 1
                queue.append(other)
    for name in topology.switches:
        level.setdefault(name, 1)
    levels: list[list[str]] = [[] for _ in range(max(level.values()) + 1)]
    for name in (*topology.hosts, *topology.switches):
        levels[level[name]].append(name)
    return levels


def _star_layout(levels: Sequence[list[str]], near: Mapping[str, list[str]]) -> dict[str, Point]:
    """Place the switches on a circle, or a single switch in the middle, with hosts around each switch."""
    hosts, switches = levels
    hosts_by_switch = {switch: [name for name in near[switch] if name in set(hosts)] for switch in switches}
    radius = max(1.0, max(len(group) for group in hosts_by_switch.values()) / 6)
    if len(switches) == 1:
        return {**_circle_layout(hosts, radius), switches[0]: (0.0, 0.0)}
    points = _circle_layout(switches, radius * len(switches))
    for switch, group in hosts_by_switch.items():
        x, y = points[switch]
        outwards = math.atan2(y, x)
        for i, host in enumerate(group):
            angle = outwards + math.radians(200) * (0.5 - (i + 0.5) / len(group))
            points[host] = (x + radius * math.cos(angle), y + radius * math.sin(angle))
    return points


def _layered_layout(levels: Sequence[list[str]], near: Mapping[str, list[str]]) -> dict[str, Point]:
    """Stack the levels at equal width, ordering switches by the mean position of their lower neighbours."""
    width = float(max(len(names) for names in levels))
    height = max(1.0, width / 7)
    across: dict[str, float] = {}
    points = {}
    for level, names in enumerate(levels):
        middles = {}
        for i, name in enumerate(names):
            below = [across[other] for other in near[name] if other in across] if level else []
            middles[name] = sum(below) / len(below) if below else float(i)
        ordered = sorted(names, key=lambda name: middles[name])
        for i, name in enumerate(ordered):
            points[name] = (width * (i + 0.5) / len(ordered), height * level)
        across.update((name, points[name][0]) for name in ordered)
    return points
