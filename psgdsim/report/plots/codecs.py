"""A plot of codecs: error against bits sent."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from psgdsim.report.plots.colours import COLOURS, MARKERS
from psgdsim.report.plots.curves import new_axes
from psgdsim.report.plots.text import as_typed

if TYPE_CHECKING:
    from matplotlib.axes import Axes


def plot_codecs(points: Mapping[str, tuple[float, float]], *, ax: Axes | None = None) -> Axes:
    """Draw the relative error of codecs against their bits per value, both logarithmic.

    Lossless codecs appear on the lower edge.

    Args:
        points: `(bits per value, relative error)` by name.
        ax: where to draw; by default on a new figure.
    """
    axes = new_axes(ax)
    least = min([error for _, error in points.values() if error > 0], default=1e-3) / 3
    for i, (name, (bits, error)) in enumerate(points.items()):
        colour, marker = COLOURS[i % len(COLOURS)], MARKERS[i % len(MARKERS)]
        axes.plot([bits], [max(error, least)], linestyle="none", color=colour, marker=marker, label=as_typed(name))
    axes.set_xscale("log", base=2)
    axes.set(yscale="log", xlabel="bits per value", ylabel="relative error")
    axes.xaxis.set_major_formatter("{x:g}")
    axes.yaxis.set_major_formatter("{x:g}")
    axes.grid(visible=True, which="both", color="0.9")
    axes.legend(loc="center left", bbox_to_anchor=(1, 0.5), fontsize="small", frameon=False)
    return axes
