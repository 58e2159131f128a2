"""A plot of a network, and a table of its routes."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from psgdsim.base.errors import format_count
from psgdsim.base.units import BANDWIDTH, TIME
from psgdsim.report.plots.colours import COLOURS, STYLES
from psgdsim.report.plots.network_layout import DrawnCable, Point, drawn_cables, node_positions, shared_media
from psgdsim.report.plots.text import escape_label
from psgdsim.topologies.base import Topology

if TYPE_CHECKING:
    from matplotlib.axes import Axes

MAX_LABELLED = 80
"""Hosts and switches of a larger network are drawn without names."""

_MAX_KINDS = 12
_MAX_SPACIOUS = 12
_GREY = "0.45"
_HOST_COLOUR = "#F0E442"
_LABEL_BOX = {"boxstyle": "square,pad=0.1", "facecolor": "white", "edgecolor": "none"}


@dataclass(frozen=True)
class RouteRow:
    """The route of a message between two ranks.

    Attributes:
        src: the sending rank.
        dst: the receiving rank.
        path: the hosts and switches on the route, both ends included.
        links: the names of the links on the route.
        latency: one way [s].
        bandwidth: the bandwidth without competing traffic [bit/s]; infinite without a limit.
    """

    src: int
    dst: int
    path: tuple[str, ...]
    links: tuple[str, ...]
    latency: float
    bandwidth: float

    def __str__(self) -> str:
        return f"{self.src} -> {self.dst}: {' > '.join(self.path)}  ({format_link(self.bandwidth, self.latency)})"


def route_rows(topology: Topology, pairs: Iterable[tuple[int, int]]) -> list[RouteRow]:
    """Return the routes between pairs of ranks, `(src, dst)`."""
    rows = []
    for src, dst in pairs:
        start, end = topology.host_of(src), topology.host_of(dst)
        route = topology.route(start, end)
        way = (topology.hosts[start], *topology.entered(start, route), topology.hosts[end])
        if route and route[0] >= len(topology.by_host.links):  # a rank's own link
            way = (topology.links[route[0]].src, *way[1:-1])
        path = tuple(name for name, following in zip(way, (*way[1:], ""), strict=True) if name != following)
        names = tuple(topology.links[link].name for link in route)
        rows.append(RouteRow(src, dst, path, names, topology.latency(route), topology.bandwidth(route)))
    return rows


def format_link(bandwidth: float, latency: float) -> str:
    """Return a bandwidth [bit/s] and a latency [s] in words, to four digits.

    Example:
        >>> format_link(1e9, 5e-5), format_link(float("inf"), 0.0)
        ('1 Gbit/s, 50 us', 'no limit, 0 s')
    """
    rate = "no limit" if math.isinf(bandwidth) else BANDWIDTH.format(float(f"{bandwidth:.4g}"))
    return f"{rate}, {TIME.format(float(f'{latency:.4g}'))}"


def plot_topology(
    topology: Topology, num_ranks: int | None = None, *, ax: Axes | None = None, title: str | None = None
) -> Axes:
    """Draw a network: hosts as squares labelled with ranks, switches as circles, cables coloured by kind.

    A cable is a straight line if both directions are alike, else an arrow for each direction.

    Args:
        topology: the network.
        num_ranks: the number of ranks on the hosts; by default one per host.
        ax: where to draw; by default on axes of a new figure.
        title: of the axes.

    Returns:
        The axes.
    """
    axes = _ensure_axes(ax)
    topology = topology.by_host
    points = node_positions(topology)
    _draw_cables(axes, topology, points)
    for name in shared_media(topology):
        _draw_medium(axes, topology, name, points)
    _draw_switches(axes, topology, points)
    _draw_hosts(axes, topology, points, len(topology.hosts) if num_ranks is None else num_ranks)
    axes.set_aspect("equal", adjustable="datalim")
    axes.set_axis_off()
    axes.margins(0.12)
    axes.set_title(title or "", loc="left", fontsize="medium")
    axes.legend(
        loc="upper center", bbox_to_anchor=(0.5, 0.0), fontsize=max(9, _font_size(points)), frameon=False, ncols=3
    )
    return axes


def _ensure_axes(ax: Axes | None) -> Axes:
    if ax is not None:
        return ax
    from matplotlib.figure import Figure

    return Figure(figsize=(9, 6), layout="constrained").subplots()


def _draw_cables(axes: Axes, topology: Topology, points: Mapping[str, Point]) -> None:
    """Draw all cables, a colour and line style for each kind, the most frequent first."""
    from matplotlib.collections import LineCollection

    kinds: dict[tuple[float, float], list[DrawnCable]] = defaultdict(list)
    for cable in drawn_cables(topology):
        kinds[cable.bandwidth, cable.latency].append(cable)
    for i, (kind, group) in enumerate(sorted(kinds.items(), key=lambda item: -len(item[1]))):
        style: dict[str, Any] = {
            "color": COLOURS[i % len(COLOURS)],
            "linestyle": STYLES[i // len(COLOURS) % len(STYLES)],
        }
        if len(group) == 1 and len(points) <= MAX_LABELLED:
            _label_cable(axes, group[0], points, style["color"])
        elif i < _MAX_KINDS:
            links = format_count(len(group), "link")
            axes.plot([], [], linewidth=1.8, label=f"{links}: {_link_text(*kind)}", **style)
        bent = [cable for cable in group if cable.is_one_way or cable.lane or _crosses_node(points, cable)]
        straight = [(points[cable.src], points[cable.dst]) for cable in group if cable not in bent]
        axes.add_collection(LineCollection(straight, linewidths=_line_width(points), zorder=1, **style))
        for cable in bent:
            _draw_arc(
                axes, points[cable.src], points[cable.dst], style, _arc_curvature(cable), has_head=cable.is_one_way
            )


def _arc_curvature(cable: DrawnCable) -> float:
    """Return how far the arc of a curved cable swings out, as a fraction of the cable's length."""
    return (0.12 if cable.is_one_way else 0.25) + 0.15 * cable.lane


def _label_cable(axes: Axes, cable: DrawnCable, points: Mapping[str, Point], colour: str) -> None:
    """Label a cable near its start, so that the labels of crossing cables stay apart."""
    (x0, y0), (x1, y1) = points[cable.src], points[cable.dst]
    aside = 0.47 * _arc_curvature(cable) if cable.is_one_way or cable.lane else 0.0  # where the arc is by then
    middle = (0.62 * x0 + 0.38 * x1 + aside * (y1 - y0), 0.62 * y0 + 0.38 * y1 - aside * (x1 - x0))
    text = _link_text(cable.bandwidth, cable.latency)
    axes.annotate(
        text, middle, ha="center", va="center", fontsize=_font_size(points), color=colour, zorder=3, bbox=_LABEL_BOX
    )


def _link_text(bandwidth: float, latency: float) -> str:
    """Return a link's bandwidth, and the latency if nonzero."""
    rate, _, delay = format_link(bandwidth, latency).partition(", ")
    return f"{rate}, latency {delay}" if latency else rate


def _font_size(points: Mapping[str, Point]) -> int:
    """Return the size of names, large where there is room [pt]."""
    return 11 if len(points) <= _MAX_SPACIOUS else 7


def _line_width(points: Mapping[str, Point]) -> float:
    """Return the width of a line, thin where there are many [pt]."""
    return 1.4 if len(points) <= MAX_LABELLED else 0.25


def _crosses_node(points: Mapping[str, Point], cable: DrawnCable) -> bool:
    """Whether a straight cable would pass behind another host or switch; False in large networks."""
    if len(points) > MAX_LABELLED:
        return False
    (x0, y0), (x1, y1) = points[cable.src], points[cable.dst]
    length = math.hypot(x1 - x0, y1 - y0)
    for name, (x, y) in points.items():
        along = ((x - x0) * (x1 - x0) + (y - y0) * (y1 - y0)) / length**2
        beside = abs((x - x0) * (y1 - y0) - (y - y0) * (x1 - x0)) / length
        if name not in (cable.src, cable.dst) and 0 < along < 1 and beside < 0.1:
            return True
    return False


def _draw_arc(axes: Axes, start: Point, end: Point, style: Mapping[str, Any], bend: float, *, has_head: bool) -> None:
    from matplotlib.patches import FancyArrowPatch

    arc = FancyArrowPatch(
        start,
        end,
        arrowstyle="-|>" if has_head else "-",
        connectionstyle=f"arc3,rad={bend:g}",
        mutation_scale=12,
        shrinkA=8 if has_head else 0,
        shrinkB=8 if has_head else 0,
        linewidth=1.4,
        zorder=1,
        **style,
    )
    axes.add_patch(arc)


def _draw_medium(axes: Axes, topology: Topology, name: str, points: Mapping[str, Point]) -> None:
    """Draw a medium that all hosts share as a bar with a stub to each host."""
    y = points[name][1]
    ends = [points[host] for host in topology.hosts]
    left, right = min(end[0] for end in ends), max(end[0] for end in ends)
    link = next(link for link in topology.links if link.src == name)
    label = f"shared medium: {_link_text(link.bandwidth, link.latency)}"
    axes.plot([left - 0.4, right + 0.4], [y, y], color=COLOURS[0], linewidth=5, solid_capstyle="round", label=label)
    for end in ends:
        axes.plot([end[0], end[0]], [end[1], y], color=COLOURS[0], linewidth=1.4, zorder=1)


def _draw_switches(axes: Axes, topology: Topology, points: Mapping[str, Point]) -> None:
    switches = [name for name in topology.switches if name not in shared_media(topology)]
    is_labelled = len(points) <= MAX_LABELLED
    if switches:
        across, up = zip(*(points[name] for name in switches), strict=True)
        size = 150 if is_labelled else 20
        axes.scatter(
            across,
            up,
            size,
            "white",
            marker="o",
            edgecolors="black",
            linewidths=_line_width(points),
            zorder=2,
            label="switch",
        )
    for name in switches if is_labelled else ():
        _label_switch(axes, topology, name, points)


def _label_switch(axes: Axes, topology: Topology, name: str, points: Mapping[str, Point]) -> None:
    """Label a switch on the side away from the attached hosts; above the switch by default."""
    x, y = points[name]
    ends = [points[cable.src] for cable in drawn_cables(topology) if cable.dst == name and cable.src in topology.hosts]
    right, up = (sum(end[axis] - here for end in ends) / max(1, len(ends)) for axis, here in ((0, x), (1, y)))
    side = "left" if right < 0 else "right"
    axes.annotate(
        escape_label(name),
        (x, y),
        (0, 11 if up < 0.2 else -11),
        textcoords="offset points",
        ha="center" if abs(right) < 0.3 else side,
        va="bottom" if up < 0.2 else "top",
        fontsize=_font_size(points),
        color=_GREY,
        zorder=4,
        bbox=_LABEL_BOX,
    )


def _draw_hosts(axes: Axes, topology: Topology, points: Mapping[str, Point], num_ranks: int) -> None:
    """Draw the hosts, labelled with ranks, in one colour for full speed and in greys for other speeds."""
    ranks: dict[int, list[int]] = defaultdict(list)
    for rank in range(num_ranks):
        ranks[topology.host_of(rank)].append(rank)
    by_speed: dict[float, list[str]] = defaultdict(list)
    for i, host in enumerate(topology.hosts):
        by_speed[topology.speeds[i] if topology.speeds else 1.0].append(host)
    is_labelled = len(points) <= MAX_LABELLED
    for i, (speed, hosts) in enumerate(sorted(by_speed.items(), reverse=True)):
        across, up = zip(*(points[name] for name in hosts), strict=True)
        label = "host (the number is its rank)" if is_labelled and i == 0 else "host"
        if len(by_speed) > 1:
            label += f", speed {speed:g}"
        colour = _HOST_COLOUR if i == 0 else str(max(0.45, 0.95 - 0.15 * i))
        size = 33 * _font_size(points) if is_labelled else 12
        axes.scatter(
            across,
            up,
            size,
            colour,
            marker="s",
            edgecolors="black",
            linewidths=_line_width(points),
            zorder=2,
            label=label,
        )
    for i, host in enumerate(topology.hosts if is_labelled else ()):
        text = _format_rank_range(ranks[i])
        fontsize = _font_size(points) - 2 if len(text) > 3 else _font_size(points)
        axes.annotate(text, points[host], ha="center", va="center", fontsize=fontsize, zorder=3)


def _format_rank_range(ranks: Sequence[int]) -> str:
    if not ranks:
        return ""
    return str(ranks[0]) if len(ranks) == 1 else f"{ranks[0]}-{ranks[-1]}"
