"""The plot of a plan: each method's time or bytes to the target, over the setting."""

from __future__ import annotations

import math
from collections.abc import Iterable
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, Any

from psgdsim.base.lazy import np
from psgdsim.report.plots.colours import method_styles
from psgdsim.report.plots.curves import finish, new_axes
from psgdsim.report.plots.files import save_plot
from psgdsim.report.plots.text import as_typed
from psgdsim.report.units import bytes_text, time_text

if TYPE_CHECKING:
    from matplotlib.axes import Axes

    from psgdsim.planning.answer import Plan

_ROUND_TIMES = (1e-3, 1e-2, 0.1, 1, 10, 30, 120, 600, 1800, 7200, 36000, 172800, 864000, 8640000)


def save(plan: Plan, files: Iterable[Path]) -> None:
    """Write the plot to some files."""
    from matplotlib.figure import Figure

    axes = draw(plan, Figure(figsize=(8.5, 4.6), layout="constrained").subplots())
    for file in files:
        save_plot(axes, file)


def draw(plan: Plan, ax: Axes | None) -> Axes:
    """Draw a curve for each method, with the range of its seeds where it has several, and mark the crossovers."""
    axes, axis = new_axes(ax), plan.axis
    places = axis.numbers or range(len(axis.values))
    winners = {each.method for each in plan.ranges}
    for method, own in method_styles(dict.fromkeys(method for points in plan.points for method in points)).items():
        found = [points[method].of(plan.objective) if method in points else [math.nan] for points in plan.points]
        style: dict[str, Any] = own | ({"linewidth": 2.6} if method in winners else {"linewidth": 1.2, "markersize": 4})
        axes.plot(places, [fmean(each) for each in found], label=as_typed(method), **style)
        axes.vlines(places, [*map(min, found)], [*map(max, found)], color=style["color"], linewidth=1)
    if axis.numbers:
        axes.set_xscale("log")
    axes.set_xticks(places, [as_typed(value) for value in axis.values], fontsize="small")
    axes.set(xlabel=as_typed(axis.key), yscale="log", ylabel=f"{plan.objective} to the target")
    _label_values(axes, plan)
    for number in plan.crossovers:
        axes.axvline(number, color="0.4", linewidth=0.8, linestyle=":")
        place: dict[str, Any] = {
            "xycoords": ("data", "axes fraction"),
            "xytext": (3, -3),
            "textcoords": "offset points",
        }
        axes.annotate(axis.text(number), (number, 1), rotation=90, va="top", color="0.3", fontsize="small", **place)
    axes.legend(frameon=False, loc="upper left", bbox_to_anchor=(1, 1))
    return finish(axes, as_typed(plan.target))


def _label_values(axes: Axes, plan: Plan) -> None:
    text = time_text if plan.objective == "time" else bytes_text
    low, high = axes.get_ylim()
    axes.minorticks_off()
    ticks = [each for each in _ROUND_TIMES if low <= each <= high] if plan.objective == "time" else []
    if len(ticks) < 3:
        ticks = [float(f"{each:.2g}") for each in np.geomspace(low, high, 7)[1:-1]]
    axes.set_yticks(ticks, [text(each) for each in ticks])
