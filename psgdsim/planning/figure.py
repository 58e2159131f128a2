"""The plot of a plan: each method's time or bytes to the target, over the setting."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, Any

from psgdsim.base.lazy import np
from psgdsim.planning.standings import Standings
from psgdsim.report.plots.colours import method_styles
from psgdsim.report.plots.curves import finish, new_axes
from psgdsim.report.plots.files import save_plot
from psgdsim.report.plots.text import as_typed, in_words
from psgdsim.report.units import bytes_text, time_text

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_ROUND_TIMES = (1e-3, 1e-2, 0.1, 1, 10, 30, 120, 600, 1800, 7200, 36000, 172800, 864000, 8640000)
_MISSED: dict[str, Any] = {"marker": r"$\uparrow$", "markersize": 9, "linestyle": "", "markeredgewidth": 0.6}
_BAND: dict[str, Any] = {"linewidth": 7, "alpha": 0.3}


def save(plan: Standings, files: Iterable[Path]) -> None:
    """Write the plot to some files."""
    from matplotlib.figure import Figure

    axes = draw(plan, Figure(figsize=(9, 5), layout="constrained").subplots())
    for file in files:
        save_plot(axes, file)


def draw(plan: Standings, ax: Axes | None) -> Axes:
    """Draw a curve for each method that was run, and mark the crossovers."""
    axes, axis = new_axes(ax), plan.axis
    places, indices = axis.numbers or range(len(axis.values)), range(len(plan.points))
    winners = {each.method for each in plan.ranges}
    styles = method_styles(dict.fromkeys(method for i in indices for method in plan.methods(i)))
    for i, (method, own) in enumerate(styles.items()):
        style = own | ({"linewidth": 2.4, "markersize": 6, "zorder": 3} if method in winners else {"linewidth": 1.1})
        _draw_method(axes, plan, method, places if axis.key else [i], style)
    _explain_marks(axes, plan)
    if axis.numbers:
        axes.set_xscale("log")
    if axis.key:
        axes.set_xticks(places, [as_typed(value) for value in axis.values], fontsize="small")
    else:
        axes.set_xticks(range(len(styles)), map(as_typed, styles), rotation=40, ha="right", fontsize="small")
    axes.set(xlabel=as_typed(in_words(axis.key)), yscale="log", ylabel=f"{plan.objective} to the target")
    _label_values(axes, plan)
    for number in filter(None, (plan.crossover(each.indices[0]) for each in plan.ranges[1:])):
        axes.axvline(number, color="0.4", linewidth=0.8, linestyle=":")
        place: dict[str, Any] = {
            "xycoords": ("data", "axes fraction"),
            "xytext": (3, -3),
            "textcoords": "offset points",
        }
        axes.annotate(axis.text(number), (number, 1), rotation=90, va="top", color="0.3", fontsize="small", **place)
    axes.legend(frameon=False, loc="upper left", bbox_to_anchor=(1, 1))
    return finish(axes, as_typed(in_words(plan.target)))


def _draw_method(axes: Axes, plan: Standings, method: str, places: Sequence[float], style: dict[str, Any]) -> None:
    """Draw a method's means; a marker is filled where it has several seeds, and an arrow where it has missed."""
    colour, found = style["color"], {i: points[method] for i, points in enumerate(plan.points) if method in points}
    means = [plan.mean(method, i) if i in found else math.nan for i in range(len(places))]
    label = as_typed(method) + " (missed)" * (not found) if plan.axis.key else None
    has_one_seed = any(len(point.times) == 1 for point in found.values())
    line: dict[str, Any] = {"markerfacecolor": "white" if has_one_seed else colour} if found else _MISSED
    axes.plot(places, means, label=label, **style | line)
    for index, point in found.items():
        if len(seeds := point.of(plan.objective)) > 1:
            axes.plot(places[index], fmean(seeds), **style)
            axes.vlines(places[index], min(seeds), max(seeds), color=colour, linewidth=1)
    for index, missed in enumerate(plan.missed):
        if method in missed:
            axes.plot(places[index], fmean(missed[method].of(plan.objective)), **style | _MISSED)
    bands = {i: plan.band(method, i) for i, point in found.items() if point.wider is not None}
    for index, (low, high) in bands.items():
        if high < math.inf:
            axes.vlines(places[index], low, high, color=colour, **_BAND)
        else:
            axes.plot(places[index], 1.2 * low, **style | _MISSED)


def _explain_marks(axes: Axes, plan: Standings) -> None:
    """Add the marks that the plot has to its legend."""
    points = [point for each in plan.points for point in each.values()]
    dot: dict[str, Any] = {"marker": "o", "linestyle": ""}
    marks = {
        "one seed": (dot | {"markerfacecolor": "white"}, any(len(each.times) == 1 for each in points)),
        "mean and range of seeds": (dot, any(len(each.times) > 1 for each in points)),
        "stopped short of the target": (_MISSED, any(plan.missed) or any(each.wider == math.inf for each in points)),
        "band of two small models": (_BAND, any(each.wider is not None for each in points)),
    }
    for label, (style, is_used) in marks.items():
        if is_used:
            axes.plot([], [], color="0.3", label=label, **style)


def _label_values(axes: Axes, plan: Standings) -> None:
    text = time_text if plan.objective == "time" else bytes_text
    low, high = axes.get_ylim()
    axes.minorticks_off()
    ticks = [each for each in _ROUND_TIMES if low <= each <= high] if plan.objective == "time" else []
    if len(ticks) < 3:
        digits = (1, 2, 3, 5) if high < 60 * low else (1, 3) if high < 1e4 * low else (1,)
        ticks = [m * 10.0**e for e in range(-6, 16) for m in digits if low <= m * 10.0**e <= high]
    if len(ticks) < 3:
        ticks = [float(f"{each:.2g}") for each in np.geomspace(low, high, 7)[1:-1]]
    axes.set_yticks(ticks, [text(each) for each in ticks])
