"""Simulated speed-up curves with measured points, above the error at each point."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from psgdsim.report.plots.colours import method_styles
from psgdsim.report.plots.curves import finish, plot_speedup
from psgdsim.report.plots.legends import merge_legends

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

_Curves = Mapping[str, Mapping[int, float]]

_MIN_ERROR_RANGE: Final = 10.0
"""The axis of the errors reaches at least this far, so that small ones look small [%]."""


def plot_prediction(figure: Figure, simulated: _Curves, measured: _Curves, errors: _Curves, title: str | None) -> Axes:
    """Draw on an empty figure, and return the upper axes; each mapping is name -> (world size -> value)."""
    figure.set_size_inches(6.4, 6.0)
    upper, lower = figure.subplots(2, sharex=True, height_ratios=(3, 1))
    styles = method_styles(simulated)
    plot_speedup(simulated, measured=measured, styles=styles, ax=upper, title=title, has_legend=True)
    _zoom_to_curves(
        upper, [value for curves in (simulated, measured) for curve in curves.values() for value in curve.values()]
    )

    lower.axhline(0, color="0.6", linewidth=1)
    for name, points in errors.items():
        lower.plot(list(points), [100 * error for error in points.values()], **{**styles[name], "linestyle": "none"})
    reach = max(_MIN_ERROR_RANGE, *map(abs, lower.get_ylim()))
    lower.set(xlabel=upper.get_xlabel(), ylabel="error of the\nsimulated step (%)", ylim=(-reach, reach))
    upper.set_xlabel("")
    finish(lower, None)
    merge_legends(figure)
    return figure.axes[0]


def _zoom_to_curves(axes: Axes, speedups: Sequence[float]) -> None:
    """Omit an ideal line that is far above all curves and would hide the differences between curves."""
    ideal = axes.lines[0]
    low, high = min(1, *speedups) / 1.1, max(1, *speedups) * 1.1
    if 2 * high > axes.get_ylim()[1]:
        return
    for artist in (ideal, *axes.texts):
        artist.remove()
    if high < 8 * low:  # too few powers of two for a scale
        axes.set_yscale("linear")
    axes.set_ylim(low, high)
