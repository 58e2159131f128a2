"""Plots of runs, drawn with matplotlib on new axes or on the caller's.

A curve's method determines the colour, marker and line style (see `colours`). Names appear at the curves' ends.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import TYPE_CHECKING, Any

from psgdsim.base.errors import PsgdsimError, name_hint
from psgdsim.base.grouping import group_pairs
from psgdsim.base.output.log import logger
from psgdsim.base.output.wording import setting_advice
from psgdsim.base.units import time_text
from psgdsim.report import metrics
from psgdsim.report.plots.colours import COLOURS, Style, method_styles
from psgdsim.report.plots.legends import is_unnamed, legend_below, mark_clipped_intervals
from psgdsim.report.plots.presence import draw_presence
from psgdsim.report.plots.text import collapse_ranges, escape_label, keys_in_words, setting_label
from psgdsim.report.series import AXIS_LABELS, MAX_POINTS, sizes_to_name
from psgdsim.report.trace_file import read_trace
from psgdsim.report.units import axis_time_unit
from psgdsim.runs.results.provenance import provenance_warnings
from psgdsim.runs.results.read import reading
from psgdsim.runs.results.timeline import TRACE_FILE
from psgdsim.scenario.experiment import MAX_FULL_TRACE_RANKS

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.axis import Axis

    from psgdsim.runs.results import StoredRun


ACTIVITY_COLOURS = {"compute": COLOURS[0], "encode": COLOURS[3], "transfer": COLOURS[4], "wait": "#d9d9d9"}

_EVENT_COLOURS = {"compute": COLOURS[0], "encode": COLOURS[3], "send": COLOURS[4], "receive": COLOURS[2]}
_GREY = "0.45"
_MAX_NAMES = 5
_MAX_NAMED_ROWS = 24
_Curves = Mapping[str, Mapping[int, float]]
MEASURED_STYLE: dict[str, Any] = {"linestyle": "", "marker": "o", "markersize": 11, "fillstyle": "none", "zorder": 4}
"""The rings that mark the results of real runs."""

_DISTURBANCE_STYLE: dict[str, Any] = {"facecolor": "#fbe3e0", "edgecolor": "#8B0000", "hatch": "////", "linewidth": 0.6}


def plot_speedup(
    curves: Mapping[str, Mapping[int, float]],
    *,
    margins: Mapping[str, Mapping[int, float]] | None = None,
    ax: Axes | None = None,
    title: str | None = None,
    styles: Mapping[str, Style] | None = None,
    measured: Mapping[str, Mapping[int, float]] | None = None,
    has_legend: bool = False,
) -> Axes:
    """Draw speed-up over ranks on logarithmic axes, beside the ideal line on which N ranks are N times as fast.

    Args:
        curves: name -> (world size -> speed-up), as `speedups` returns.
        margins: name -> (world size -> half-width of the confidence interval), drawn as a band around the curve.
        ax: where to draw; by default on a new figure.
        title: above the axes.
        styles: name -> matplotlib's keywords for the curve, including `color`; by default derived from the names.
        measured: name -> (world size -> speed-up in real mode), drawn as rings in the colour of that name's curve.
        has_legend: whether to use a legend even if the names would fit at the ends of the curves.
    """
    measured = measured or {}
    axes, styles = new_axes(ax), styles or method_styles([*curves, *measured])
    sizes = sorted({size for curve in (*curves.values(), *measured.values()) for size in curve})
    axes.plot(sizes, sizes, color=_GREY, linewidth=1, zorder=1)
    axes.axhline(1, color="0.8", linewidth=1, zorder=0)
    for name, curve in curves.items():
        axes.plot(list(curve), list(curve.values()), label=setting_label(name), **styles[name])
        _draw_band(axes, curve, (margins or {}).get(name, {}), styles[name]["color"])
    _draw_measured(axes, measured, curves, styles)
    axes.set_xscale("log", base=2)
    axes.set_yscale("log", base=2)
    ticks = sizes_to_name(sizes)
    axes.set_xticks(ticks, [str(size) for size in ticks])
    axes.minorticks_off()
    axes.yaxis.set_major_formatter(lambda value, _: _format_ratio(value))
    axes.set(xlabel=keys_in_words("world_size"), ylabel="speed-up over one worker")
    _clip_bands(axes, {**measured, **curves}, margins or {}, _colours_by_name(styles))
    ends = {name: (max(curve), curve[max(curve)]) for name, curve in curves.items()}
    ends = {name: end for name, end in ends.items() if end[1] > 0 and not is_unnamed([*curves])}
    # Names at the ends would cover longer curves, outgrow the axes, or leave the mark of a cut unexplained.
    has_short_curve = any(size < sizes[-1] for size, _ in ends.values())
    if has_legend or has_short_curve or len(ends) > _MAX_NAMES or len(axes.lines) > len(curves) + 2:
        ends = {}
        legend_below(axes, owns_figure=ax is None)
    _label_curve_ends(
        axes, {"ideal": (sizes[-1], float(sizes[-1])), **ends}, {"ideal": _GREY, **_colours_by_name(styles)}
    )
    return finish(axes, title)


def _draw_measured(axes: Axes, measured: _Curves, curves: _Curves, styles: Mapping[str, Style]) -> None:
    """Draw the points of real runs; only settings without a simulated curve get a separate legend entry."""
    for name, points in measured.items():
        label = None if name in curves else f"{setting_label(name)}, real"
        axes.plot(list(points), list(points.values()), color=styles[name]["color"], label=label, **MEASURED_STYLE)
    if measured:
        axes.plot([], [], color="black", label="measured in real mode", **MEASURED_STYLE)


def _clip_bands(axes: Axes, curves: _Curves, margins: _Curves, colours: Mapping[str, str]) -> None:
    """End the y axis just below the curves: a band that reaches zero has no end on a log scale."""
    lowest = min([1, *(value for curve in curves.values() for value in curve.values() if value > 0)])
    axes.set_ylim(bottom=max(axes.get_ylim()[0], lowest / 4))
    points = [(name, size, mean) for name, curve in curves.items() for size, mean in curve.items()]
    mark_clipped_intervals(
        axes, [(x, y, margins.get(name, {}).get(x, math.nan), colours[name]) for name, x, y in points]
    )


def _draw_band(axes: Axes, curve: Mapping[int, float], margins: Mapping[int, float], colour: str) -> None:
    """Draw a curve's confidence band where the margin is known."""
    sizes = [size for size in curve if margins.get(size, math.nan) >= 0]
    low, high = ([curve[size] + sign * margins[size] for size in sizes] for sign in (-1, 1))
    axes.fill_between(sizes, [max(value, 1e-3) for value in low], high, color=colour, alpha=0.2, linewidth=0)


def plot_accuracy(
    results: Mapping[str, StoredRun],
    *,
    x: metrics.Quantity = "time",
    ax: Axes | None = None,
    title: str | None = None,
    legend: bool = False,
) -> Axes:
    """Draw test accuracy over time, bytes or steps; of several models trained at once, the best at each evaluation.

    Args:
        results: name -> run, of models that classify.
        x: `time` (virtual or wall seconds), `bytes` (sent by all ranks so far), `step`, `samples` or `epsilon`.
        ax: where to draw; by default on a new figure.
        title: above the axes.
        legend: whether a legend names the curves; otherwise the names appear at the curves' ends, where there must be
            room.

    Raises:
        PsgdsimError: there is no such quantity.
    """
    return finish(_plot_metric(results, "test_accuracy", x, ax, legend=legend), title)


def plot_loss(
    results: Mapping[str, StoredRun],
    *,
    x: metrics.Quantity = "time",
    ax: Axes | None = None,
    title: str | None = None,
    legend: bool = False,
) -> Axes:
    """Draw the test loss, or without test samples the training loss; see `plot_accuracy` for the arguments."""
    metric = metrics.first_metric(results.values(), metrics.LOSSES) or "test_loss"
    return finish(_plot_metric(results, metric, x, ax, legend=legend), title)


def plot_metric(
    results: Mapping[str, StoredRun],
    metric: str,
    *,
    x: metrics.Quantity = "time",
    ax: Axes | None = None,
    title: str | None = None,
    legend: bool = False,
) -> Axes:
    """Draw a column of `evals.csv`, or of `steps.csv` as the mean over the ranks; see `plot_accuracy` for the rest.

    Raises:
        PsgdsimError: there is no such quantity, or no run has the metric.
    """
    metrics.require_metric(results.values(), metric, "train_loss")
    return finish(_plot_metric(results, metric, x, ax, legend=legend), title)


def _plot_metric(
    results: Mapping[str, StoredRun], metric: str, x: metrics.Quantity, ax: Axes | None, *, legend: bool
) -> Axes:
    if x not in AXIS_LABELS:
        raise PsgdsimError(f"x: got {x!r}; {name_hint(x, AXIS_LABELS)}")
    metrics.require_quantity({name: [result] for name, result in results.items()}, x)
    for line in provenance_warnings(results.values()):
        logger.warning(line)
    axes = new_axes(ax)
    ends, styles = {}, method_styles(results, results.values())
    for name, result in results.items():
        xs, values = metrics.metric_over(result, metric, x)
        axes.plot(
            xs, values, label=setting_label(name), markevery=0.05 if len(xs) > MAX_POINTS else None, **styles[name]
        )
        if len(xs):
            ends[name] = (float(xs[-1]), float(values[-1]))
    axes.set_xlabel(AXIS_LABELS[x])
    label_metric(axes, metric, list(results.values()))
    if legend:
        legend_below(axes, owns_figure=ax is None)
    else:
        _label_curve_ends(axes, ends, _colours_by_name(styles))
    return axes


def label_metric(axes: Axes, metric: str, runs: Sequence[StoredRun]) -> None:
    """Label the y axis of a metric's curves."""
    axes.set_ylabel(escape_label(keys_in_words(metrics.metric_label(metric, runs))))
    if metric == "test_accuracy":
        axes.yaxis.set_major_formatter(lambda share, _: f"{100 * share:.4g}%")


def label_logarithmic(axis: Axis) -> None:
    """Label a logarithmic axis with plain numbers, with enough ticks even within a factor of ten."""
    from matplotlib.ticker import LogLocator, MaxNLocator, NullFormatter

    low, high = axis.get_view_interval()
    if high < 300 * low:
        axis.set_major_locator(MaxNLocator(5) if high < 5 * low else LogLocator(subs=(1, 2, 5)))
    axis.set_major_formatter("{x:g}")
    axis.set_minor_formatter(NullFormatter())


def plot_timeline(
    result: StoredRun, *, until: float | None = None, ax: Axes | None = None, title: str | None = None
) -> Axes:
    """Draw each rank's compute, send and receive events from `trace.json`, with faults hatched behind.

    Network events get a separate row below the ranks. For a run without events whose workers change, the plot shows
    when each worker trains. If the timeline ends before the run, the remaining time is grey.

    Args:
        result: the run.
        until: the end of the plot [s]; by default the end of the run.
        ax: where to draw; by default on a new figure.
        title: above the axes.

    Raises:
        PsgdsimError: the run has no timeline.
    """
    axes = new_axes(ax)
    try:
        with reading(result.folder / TRACE_FILE):
            trace = json.loads(read_trace(result.folder))
            if not isinstance(trace, dict) or "traceEvents" not in trace:
                raise ValueError("expected a timeline")
    except FileNotFoundError:
        raise PsgdsimError(f"{result.folder}: no trace.json; expected a run that has ended") from None
    events = trace["traceEvents"]
    about = trace.get("otherData", {})
    bars = [event for event in events if "cat" in event and event["dur"] > 0]  # the marks of `explain` have no kind
    is_readable = result.summary["world_size"] <= MAX_FULL_TRACE_RANKS or "complete_until_ns" not in about
    has_events = is_readable and any(event["cat"] in _EVENT_COLOURS for event in bars)
    if not has_events and result.summary.keys() & {"membership", "restarts"}:
        draw_presence(axes, result.summary, until)
    elif any("cat" in event for event in events):
        _draw_events(axes, result.summary, bars, until, about)
    else:
        again = f"run it again with {setting_advice('trace', 'full')}"
        raise PsgdsimError(f"{result.folder}: the run has no timeline; {again}")
    axes.set_title(title or "", loc="left", fontsize="medium")
    axes.spines[["top", "right"]].set_visible(False)
    return axes


def _draw_events(
    axes: Axes,
    summary: Mapping[str, Any],
    bars: Sequence[Mapping[str, Any]],
    until: float | None,
    about: Mapping[str, int],
) -> None:
    from matplotlib.patches import Patch

    unit, scale = axis_time_unit(_last_bar_end(bars) if until is None else until)
    micros = 1e6 * scale
    num_workers, num_servers = summary["world_size"], summary.get("num_servers", 0)
    num_ranks = num_workers + num_servers
    rows = [f"rank {i}" for i in range(num_workers)] + [f"rank {num_workers + i} (server)" for i in range(num_servers)]
    if any(event["pid"] == num_ranks for event in bars):
        rows.append("network")
    if num_workers > MAX_FULL_TRACE_RANKS:
        shown = _shown_rows(bars, num_workers)
        axes.set_ylabel(f"{sum(row < num_workers for row in shown)} of {num_workers} workers")
        bars = [{**event, "pid": shown.index(event["pid"])} for event in bars if event["pid"] in shown]
        rows = [rows[row] for row in shown]
    for kind, colour in _EVENT_COLOURS.items():
        top = {"send": 0.28, "receive": 0.56}.get(kind, 0.0)
        for rank, events in sorted(group_pairs((event["pid"], event) for event in bars).items()):
            spans = [(event["ts"] / micros, event["dur"] / micros) for event in events if event["cat"] == kind]
            axes.broken_barh(spans, (rank - 0.42 + top, 0.26), facecolors=colour, linewidth=0)
    present = [kind for kind in _EVENT_COLOURS if any(event["cat"] == kind for event in bars)]
    handles = [Patch(color=_EVENT_COLOURS[kind]) for kind in present]
    disturbances = [event for event in bars if event["cat"] in ("fault", "change")]
    if disturbances:
        _draw_disturbances(axes, disturbances, micros)
        present.append("fault or change")
        handles.append(Patch(**_DISTURBANCE_STYLE))
    axes.legend(handles, present, loc="lower right", bbox_to_anchor=(1, 1), ncols=len(present) or 1, frameon=False)
    named = _named_rows(len(rows))
    axes.set_yticks(named, [rows[i] for i in named])
    axes.invert_yaxis()
    axes.set_xlim(0, None if until is None else until / scale)
    axes.set_xlabel(f"time [{unit}]")
    _name_disturbances(axes, disturbances, micros)
    if about.get("dropped_events"):
        last = _last_bar_end([event for event in bars if event["cat"] in _EVENT_COLOURS])
        _shade_unrecorded(axes, min(last, about.get("complete_until_ns", math.inf) / 1e9), summary["time_s"], scale)


def _shown_rows(bars: Sequence[Mapping[str, Any]], num_workers: int) -> list[int]:
    """Return the few rows that a large timeline shows: servers, the network, workers with faults, and a sample."""
    last_steps = {event["pid"]: event["args"]["step"] for event in bars if event["cat"] in _EVENT_COLOURS} or {0: 0}
    faulty = {event["pid"] for event in bars if event["cat"] == "fault"} & last_steps.keys()
    notable = sorted(faulty.union(event["pid"] for event in bars if event["pid"] >= num_workers))
    notable = notable[-_MAX_NAMED_ROWS // 2 :]
    # A worker that is recorded only while others wait for it would seem idle afterwards.
    least = min(sorted(last_steps.values())[-_MAX_NAMED_ROWS:])
    complete = sorted(rank for rank, step in last_steps.items() if step >= least)
    return sorted({*notable, *complete[:: math.ceil(len(complete) / (_MAX_NAMED_ROWS - len(notable)))]})


def _last_bar_end(bars: Sequence[Mapping[str, Any]]) -> float:
    """Return the end of the last bar [s]."""
    return max((float(event["ts"] + event["dur"]) for event in bars), default=0.0) / 1e6


def _named_rows(num: int) -> list[int]:
    """Return the timeline rows to label; the last row, a server or the network, is always labelled."""
    stride = math.ceil(num / _MAX_NAMED_ROWS)
    return [*range(0, num - stride, stride), num - 1]


def _shade_unrecorded(axes: Axes, cut: float, whole: float, scale: float) -> None:
    """Shade the time after the last recorded activity, so that the ranks do not look idle."""
    right = axes.get_xlim()[1]
    if cut / scale >= right or math.isclose(cut, whole, rel_tol=1e-3):
        return
    axes.axvspan(cut / scale, right, facecolor="0.93", linewidth=0, zorder=-1)
    note = f"grey: not recorded, except near faults; the timeline ends at {time_text(cut)} of {time_text(whole)}"
    axes.set_xlabel(f"{axes.get_xlabel()}\n{note}")


def _draw_disturbances(axes: Axes, events: Sequence[Mapping[str, Any]], micros: float) -> None:
    """Draw faults and changes in the background; `micros` is the unit of the time axis [us]."""
    for event in events:
        span = event["ts"] / micros, event["dur"] / micros
        axes.broken_barh([span], (event["pid"] - 0.47, 0.94), zorder=0, **_DISTURBANCE_STYLE)


def _name_disturbances(axes: Axes, events: Sequence[Mapping[str, Any]], micros: float) -> None:
    """Label each fault or change whose label fits before the next event in the same row."""
    from matplotlib.patheffects import withStroke

    size, right = 8, axes.get_xlim()[1]
    letter = 0.6 * size * right / (axes.bbox.width * 72 / axes.figure.dpi)
    next_starts: dict[tuple[int, bool], float] = {}
    for event in sorted(events, key=lambda event: -event["ts"]):
        start, row, text = event["ts"] / micros, event["pid"], collapse_ranges(event["name"])
        if start >= right:
            continue
        is_fault = event["cat"] == "fault"
        room = next_starts.get((row, is_fault), math.inf if is_fault else right) - start
        next_starts[row, is_fault] = start
        if letter * len(text) > room:
            continue
        name = axes.annotate(
            escape_label(text),
            (start, row - 0.45 if is_fault else row),
            xytext=(2, 0),
            textcoords="offset points",
            va="bottom" if is_fault else "center",
            fontsize=size,
            clip_on=True,
        )
        name.set_path_effects([withStroke(linewidth=2.5, foreground="white")])


def new_axes(ax: Axes | None) -> Axes:
    """Return the caller's axes, or axes on a new figure."""
    if ax is not None:
        return ax
    import matplotlib.pyplot as plt

    return plt.subplots(layout="constrained")[1]


def _colours_by_name(styles: Mapping[str, Style]) -> dict[str, str]:
    return {name: style["color"] for name, style in styles.items()}


def _format_ratio(value: float) -> str:
    """Format a power of two as a fraction: 4, 1, 1/2."""
    return str(Fraction(value).limit_denominator(1024))


def _label_curve_ends(axes: Axes, ends: Mapping[str, tuple[float, float]], colours: Mapping[str, str]) -> None:
    """Write each name to the right of the curve's end, moved up if needed to avoid another name."""
    size, pixel = 9.0, 72 / axes.figure.dpi
    points = {name: pixel * axes.transData.transform(end) for name, end in ends.items()}
    placed: list[tuple[float, float, float]] = []
    for name in sorted(points, key=lambda name: float(points[name][1])):
        left, middle = map(float, points[name])
        right, height = left + 0.65 * size * len(setting_label(name)), middle
        for other_left, other_right, other_height in sorted(placed, key=lambda box: box[2]):
            if left < other_right and other_left < right and height < other_height + 1.25 * size:
                height = other_height + 1.25 * size
        placed.append((left, right, height))
        axes.annotate(
            setting_label(name),
            ends[name],
            xytext=(7, height - middle),
            textcoords="offset points",
            va="center",
            color=colours[name],
            fontsize=size,
            annotation_clip=False,
        )


def finish(axes: Axes, title: str | None) -> Axes:
    """Add a title and a light grid to the axes."""
    axes.set_title(title or "", loc="left", fontsize="medium")
    axes.spines[["top", "right"]].set_visible(False)
    axes.grid(color="0.92", linewidth=0.8)
    axes.set_axisbelow(True)
    return axes
