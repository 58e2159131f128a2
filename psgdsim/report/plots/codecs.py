"""A plot of codecs: error against bits sent."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from psgdsim.report.plots.colours import Style, method_styles
from psgdsim.report.plots.curves import finish, new_axes
from psgdsim.report.plots.legends import legend_below
from psgdsim.report.plots.text import setting_label

if TYPE_CHECKING:
    from matplotlib.axes import Axes


def plot_codecs(points: Mapping[str, tuple[float, float]], *, ax: Axes | None = None) -> Axes:
    """Draw the relative error of codecs against bits per value, on logarithmic axes.

    Lossless codecs appear on the lower edge.

    Args:
        points: `(bits per value, relative error)` by name.
        ax: where to draw; by default on a new figure.
    """
    axes = new_axes(ax)
    least = min([error for _, error in points.values() if error > 0], default=1e-3) / 3
    styles = method_styles(points)
    for name, (bits, error) in points.items():
        style: Style = styles[name] | {"linestyle": "none", "markersize": 8}
        axes.plot([bits], [max(error, least)], label=setting_label(name), **style)
    axes.set_xscale("log", base=2)
    axes.set(yscale="log", xlabel="bits per value", ylabel="relative error")
    axes.xaxis.set_major_formatter("{x:g}")
    axes.yaxis.set_major_formatter("{x:g}")
    legend_below(axes, owns_figure=ax is None)
    return finish(axes, None)
