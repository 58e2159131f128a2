"""Legends placed below the axes to avoid covering data, and marks on intervals that the axes clip."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.legend import Legend

_LEGEND_STYLE: Final = {"frameon": False, "columnspacing": 1.0, "handletextpad": 0.5, "handlelength": 2.8}
_ARROWHEAD_STYLE: Final[dict[str, Any]] = {
    "markersize": 12,
    "markerfacecolor": "none",
    "markeredgewidth": 1.2,
    "linestyle": "",
}
"""An open arrowhead, unlike the triangles that mark methods."""


def is_unnamed(labels: Sequence[str]) -> bool:
    """Whether the only label is `all`, the name of runs that differ in no setting."""
    return list(labels) == ["all"]


def legend_below(axes: Axes, *, owns_figure: bool) -> None:
    """Put the legend below the x label. The figure grows only with `owns_figure`."""
    figure: Any = axes.figure
    handles, labels = axes.get_legend_handles_labels()
    if is_unnamed(labels):
        axes.legend().set_visible(False)
        return
    gap = (14 + 2 * float(axes.xaxis.label.get_fontsize())) / axes.legend([], []).prop.get_size_in_points()
    place = partial(axes.legend, loc="upper center", bbox_to_anchor=(0.5, 0), borderaxespad=gap)
    height = _fit_legend(place, dict(zip(labels, handles, strict=True)), axes.bbox.width / figure.dpi)
    if owns_figure:
        figure.set_figheight(figure.get_figheight() + height)
    elif figure.get_layout_engine() is None:  # nothing else would make room
        left, bottom, width, whole = axes.get_position().bounds
        room = min(height * figure.dpi / figure.bbox.height, 0.7 * whole)
        axes.set_position((left, bottom + room, width, whole - room))
        axes.set_in_layout(True)


def merge_legends(figure: Any) -> None:
    """Replace the panels' legends with a single legend at the bottom, and enlarge the figure to fit."""
    entries: dict[str, Any] = {}
    for legend in filter(None, [axes.get_legend() for axes in figure.axes]):
        labels = [text.get_text().replace("\n", " ") for text in legend.get_texts()]
        entries |= zip(labels, legend.legend_handles, strict=True)
        legend.remove()
    if entries and not is_unnamed([*entries]):
        height = _fit_legend(partial(figure.legend, loc="outside lower center"), entries, figure.get_figwidth() - 0.1)
        figure.set_figheight(figure.get_figheight() + height)


def _fit_legend(place: Callable[..., Legend], entries: Mapping[str, Any], width: float) -> float:
    """Place a legend with as many columns as fit into `width` [inch]; return the legend's height [inch]."""

    def legend_width(labels: Sequence[str], columns: int) -> float:
        legend = place(entries.values(), labels, ncols=columns, **_LEGEND_STYLE)
        inches = float(legend.get_window_extent().width / legend.figure.dpi)
        legend.remove()
        return inches

    labels, columns = [*entries], 1
    if (widest := legend_width(labels, 1)) > width:
        letters = max(1, int(0.85 * max(map(len, labels)) * width / widest))
        labels = [textwrap.fill(label, letters, break_long_words=False, break_on_hyphens=False) for label in labels]
    while columns < len(labels) and legend_width(labels, columns + 1) <= width:
        columns += 1
    columns = math.ceil(len(labels) / math.ceil(len(labels) / columns)) if labels else 1  # rows of equal length
    legend = place(entries.values(), labels, ncols=columns, **_LEGEND_STYLE)
    return float(legend.get_window_extent().height / legend.figure.dpi)


def mark_clipped_intervals(
    axes: Axes, intervals: Iterable[tuple[float, float, float, str]], *, is_vertical: bool = True
) -> None:
    """Draw an arrowhead where an interval (position, mean, margin, colour) leaves the axes, whose limits are final."""
    from matplotlib.path import Path

    axes.set(xlim=axes.get_xlim(), ylim=axes.get_ylim())
    low, high = axes.get_ylim() if is_vertical else axes.get_xlim()
    order = 1 if is_vertical else -1
    heads = [Path([(-0.6, back)[::order], (0, 0), (0.6, back)[::order]]) for back in (1, -1)]
    cuts = [
        ((place, limit)[::order], head, colour)
        for place, mean, margin, colour in intervals
        for limit, head, is_cut in ((low, heads[0], mean - margin < low), (high, heads[1], mean + margin > high))
        if is_cut
    ]
    for point, head, colour in cuts:
        axes.plot(*point, marker=head, color=colour, clip_on=False, zorder=5, **_ARROWHEAD_STYLE)
    if cuts:
        axes.plot([], [], marker=cuts[0][1], color="black", label="interval continues", **_ARROWHEAD_STYLE)
