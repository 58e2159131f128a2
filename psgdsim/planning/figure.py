"""The plot of a plan: each method's time or bytes to the target, over the setting."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.io.file_list import rewriting
from psgdsim.base.lazy import np
from psgdsim.base.units import time_text
from psgdsim.planning.standings import PlanStandings
from psgdsim.report.plots.colours import Style, method_styles
from psgdsim.report.plots.curves import finish, new_axes
from psgdsim.report.plots.files import save_plot
from psgdsim.report.plots.legends import legend_below
from psgdsim.report.plots.text import escape_label, keys_in_words
from psgdsim.report.units import bytes_text

if TYPE_CHECKING:
    from matplotlib.axes import Axes

HEADROOM: Final = 2
"""The plot ends at this multiple of the highest point in colour."""

MAX_NAMED: Final = 5
"""Of more methods than this, only the winners and the baseline get a colour and a name."""

_ROUND_TIMES = (1e-3, 1e-2, 0.1, 1, 10, 30, 120, 600, 1800, 7200, 36000, 172800, 864000, 8640000)
_FINER_TIMES = (2e-3, 5e-3, 0.02, 0.05, 0.2, 0.5, 2, 5, 60, 300, 3600, 18000, 86400)
_MISSED_STYLE: dict[str, Any] = {"marker": r"$\uparrow$", "markersize": 9, "linestyle": "", "markeredgewidth": 0.6}
_BAND_STYLE: dict[str, Any] = {"linewidth": 7, "alpha": 0.3}
_LEADER_STYLE: dict[str, Any] = {"linewidth": 2.2, "markersize": 6, "zorder": 3}
_GREY: dict[str, Any] = {"color": "0.72", "linewidth": 0.8, "markersize": 4}
_TOP_LABEL_STYLE: dict[str, Any] = {
    "xycoords": ("data", "axes fraction"),
    "textcoords": "offset points",
    "va": "top",
    "color": "0.3",
    "fontsize": "small",
}


def save(plan: PlanStandings, files: Iterable[Path]) -> None:
    """Write the plot to each of the files."""
    from matplotlib.figure import Figure

    axes = draw(plan, Figure(figsize=(8, 5.6), layout="constrained").subplots())
    for file in files:
        with rewriting(file):
            save_plot(axes, file)


def draw(plan: PlanStandings, ax: Axes | None) -> Axes:
    """Draw the winners and the baseline in colour, many other methods as grey lines, and the crossovers."""
    axes, axis = new_axes(ax), plan.axis
    methods = [*dict.fromkeys(method for i in range(len(plan.points)) for method in plan.methods(i))]
    leading = [
        name for name in dict.fromkeys([*(span.method for span in plan.ranges), plan.baseline]) if name in methods
    ]
    styles = method_styles(leading if len(methods) > MAX_NAMED else [*leading, *methods])
    styles |= {method: styles[method] | _LEADER_STYLE for method in leading}
    (_draw_curves if axis.key else _draw_columns)(axes, plan, methods, styles)
    axes.set(xlabel=escape_label(keys_in_words(axis.key)), yscale="log", ylabel=f"{plan.objective} to the target")
    if axis.key:
        _limit_height(axes, plan, leading)
    _set_y_ticks(axes, plan)
    if axis.numbers:
        _mark_crossovers(axes, plan)
    if axis.key:
        legend_below(axes, owns_figure=ax is None)
    else:  # the names of the methods are below the axes
        axes.legend(frameon=False, fontsize="small", loc="upper left", bbox_to_anchor=(1, 1))
    return finish(axes, escape_label(keys_in_words(plan.target)))


def _draw_curves(axes: Axes, plan: PlanStandings, methods: Sequence[str], styles: Mapping[str, Style]) -> None:
    """Draw each method over the setting; methods without a style are grey."""
    places = plan.axis.numbers or range(len(plan.axis.values))
    for method, style in styles.items():
        _draw_method(axes, plan, method, places, style)
    _draw_others(axes, plan, [method for method in methods if method not in styles], places)
    _add_marker_legend(axes, plan, [*styles])
    if plan.axis.numbers:
        axes.set_xscale("log")
    axes.set_xticks(places, [escape_label(value) for value in plan.axis.values], fontsize="small")


def _draw_columns(axes: Axes, plan: PlanStandings, methods: Sequence[str], styles: Mapping[str, Style]) -> None:
    """Draw the methods of a plan without a setting side by side."""
    for place, method in enumerate(methods):
        _draw_method(axes, plan, method, [place], styles.get(method, _GREY | {"marker": "o"}))
    _add_marker_legend(axes, plan, methods)
    axes.set_xticks(range(len(methods)), map(escape_label, methods), rotation=40, ha="right", fontsize="small")


def _limit_height(axes: Axes, plan: PlanStandings, leading: Sequence[str]) -> None:
    """Cut off methods that are far behind the baseline, which would squeeze the winners together."""
    costs = [plan.cost(plan.point(method, i), i) for i in range(len(plan.points)) for method in plan.methods(i)]
    top = max((plan.mean(method, i) for method in leading for i in range(len(plan.points))), default=math.inf)
    if costs and max(costs) > HEADROOM * top:
        axes.set_ylim(min(costs) / 1.4, HEADROOM * top)


def _mark_crossovers(axes: Axes, plan: PlanStandings) -> None:
    """Draw a line at each clear change of winner, and shade the intervals where the change is uncertain."""
    numbers, unsure = plan.axis.numbers, set[int]()
    for before, after in itertools.pairwise(plan.ranges):
        index = after.indices[0]
        if _is_close(plan, after.method, index - 1) or _is_close(plan, before.method, index):
            unsure.add(index)
        elif number := plan.crossover(index):
            axes.axvline(number, color="0.3", linewidth=1)
            axes.annotate(plan.axis.text(number), (number, 1), xytext=(3, -3), rotation=90, **_TOP_LABEL_STYLE)
    for index in unsure:
        low, high = numbers[index - 1 : index + 1]
        label = "uncertain crossover" if index == min(unsure) else None
        axes.axvspan(low, high, facecolor="#F0E442", edgecolor="white", linewidth=2, alpha=0.2, zorder=0, label=label)
        guess = plan.axis.text(number) if (number := plan.crossover(index)) else ""
        axes.annotate(
            guess and f"≈ {guess}", (math.sqrt(low * high), 1), xytext=(0, -6), ha="center", **_TOP_LABEL_STYLE
        )


def _is_close(plan: PlanStandings, method: str, index: int) -> bool:
    return method in (*plan.rivals(index), *plan.undecided(index))


def _draw_method(axes: Axes, plan: PlanStandings, method: str, places: Sequence[float], style: dict[str, Any]) -> None:
    """Draw a method's means, with filled markers for several seeds and arrows for a missed target."""
    colour, reached = style["color"], {i: points[method] for i, points in enumerate(plan.points) if method in points}
    means = [plan.mean(method, i) if i in reached else math.nan for i in range(len(places))]
    suffix = "" if reached else " (missed)"
    label = escape_label(method) + suffix if plan.axis.key else None
    has_one_seed = any(len(point.times) == 1 for point in reached.values())
    fill = "white" if has_one_seed else colour
    line: dict[str, Any] = {"markerfacecolor": fill} if reached else _MISSED_STYLE
    axes.plot(places, means, label=label, **style | line)
    for index, point in reached.items():
        if len(seeds := point.of(plan.objective)) > 1:
            axes.plot(places[index], means[index], **style)
        if len(seeds) > 1 and not point.band:
            axes.vlines(places[index], min(seeds), max(seeds), color=colour, linewidth=1)
    for index, missed in enumerate(plan.missed):
        if method in missed:
            axes.plot(places[index], plan.cost(missed[method], index), **style | _MISSED_STYLE)
    bands = {i: plan.band(method, i) for i, point in reached.items() if point.band}
    for index, (low, high) in bands.items():
        if high < math.inf:
            axes.vlines(places[index], low, high, color=colour, **_BAND_STYLE)
        else:
            axes.plot(places[index], 1.2 * low, **style | _MISSED_STYLE)


def _draw_others(axes: Axes, plan: PlanStandings, methods: Sequence[str], places: Sequence[float]) -> None:
    """Draw the methods that never win, with one entry in the legend for all that reach the target somewhere."""
    reached = [method for method in methods if any(method in points for points in plan.points)]
    for method in reached:
        means = [plan.mean(method, i) if method in points else math.nan for i, points in enumerate(plan.points)]
        name = escape_label(method) if len(reached) == 1 else f"{len(reached)} other methods"
        axes.plot(places, means, label=name if method == reached[0] else None, marker=".", **_GREY)


def _add_marker_legend(axes: Axes, plan: PlanStandings, methods: Sequence[str]) -> None:
    """Add a legend entry for each kind of marker that the methods use."""
    points = [by_method[method] for by_method in plan.points for method in methods if method in by_method]
    has_missed = any(method in missed for missed in plan.missed for method in methods)
    dot: dict[str, Any] = {"marker": "o", "linestyle": ""}
    marks = {
        "one seed": (dot | {"markerfacecolor": "white"}, any(len(point.times) == 1 for point in points)),
        "mean and range of seeds": (dot, any(len(point.times) > 1 for point in points)),
        "stopped short of the target": (_MISSED_STYLE, has_missed or any(point.wider == math.inf for point in points)),
        "range of the estimate": (_BAND_STYLE | {"solid_capstyle": "butt"}, any(point.band for point in points)),
    }
    for label, (style, is_used) in marks.items():
        if is_used:
            axes.plot([], [], color="0.3", label=label, **style)


def _set_y_ticks(axes: Axes, plan: PlanStandings) -> None:
    text = time_text if plan.objective == "time" else bytes_text
    low, high = axes.get_ylim()
    axes.minorticks_off()
    times = sorted(_ROUND_TIMES + _FINER_TIMES) if high < 1000 * low else _ROUND_TIMES
    ticks = [tick for tick in times if low <= tick <= high] if plan.objective == "time" else []
    if len(ticks) < 3:
        if high < 60 * low:
            digits = [1, 2, 3, 5]
        elif high < 1e4 * low:
            digits = [1, 3]
        else:
            digits = [1]
        ticks = [m * 10.0**e for e in range(-6, 16) for m in digits if low <= m * 10.0**e <= high]
    if len(ticks) < 3:
        ticks = [float(f"{tick:.2g}") for tick in np.geomspace(low, high, 7)[1:-1]]
    axes.set_yticks(ticks, [text(tick) for tick in ticks])
