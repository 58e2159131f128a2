"""Interactive plotly figures of one run or of several settings."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.lazy import np
from psgdsim.core.columns import STEP_COLUMNS, Activity
from psgdsim.core.metrics.workers import SUFFIXES
from psgdsim.core.privacy import EPSILON
from psgdsim.report import series
from psgdsim.report.compare.groups import Group, Run, groups, runs_of
from psgdsim.report.compare.privacy import BUDGET_KEYS, epsilon_of, is_trade_off
from psgdsim.report.compare.ranking import Ranking
from psgdsim.report.compare.speedup import models_text
from psgdsim.report.compare.statistics import Interval, interval
from psgdsim.report.html.plot_style import MAX_CURVES, as_text, curve, faint, mark, new_figure
from psgdsim.report.html.question import is_condition, swept_keys
from psgdsim.report.large_models import whose
from psgdsim.report.metrics import (
    METRICS,
    Quantity,
    added_metrics,
    first_metric,
    is_evaluated,
    label_of,
    metric_over,
    middle_run,
    recorded_metrics,
    value_of,
)
from psgdsim.report.personal import judging
from psgdsim.report.plots.colours import Style, curve_style, styles_of
from psgdsim.report.plots.curves import SHADES
from psgdsim.report.plots.over_setting import Reach, curves_over, is_wide
from psgdsim.report.plots.text import in_words, link_in_words, setting_in_words
from psgdsim.report.units import magnitude
from psgdsim.runs.results import StoredRun

if TYPE_CHECKING:
    from plotly.graph_objects import Figure

_UNITS: Final = {"time": "s", "bytes": "MB", "step": "steps"}

_WIDE_RANGE: Final = 20
"""From this ratio on, bytes are drawn on a logarithmic axis."""

_ROUND: Final = [digit * 10.0**power for power in range(-6, 9) for digit in (1, 2, 5)]

_NUM_LINKS: Final = 4
_MAX_KEYS: Final = 3
_NAME_WIDTH: Final = 26

_MAX_WORKERS: Final = 100
"""The maximum number of workers whose curves are drawn."""


class Plot(NamedTuple):
    """A plot with its heading, and the styles of its curves by name if it has its own legend."""

    heading: str
    figure: Figure
    legend: Mapping[str, Style] | None = None


def of_run(run: StoredRun) -> Iterator[Plot]:
    """Yield the plots of one run, which may still be running."""
    if run.summary["final"]["test_accuracy"] is not None:
        yield Plot("Test accuracy", _progress([Group({"": ""}, (run,))], "test_accuracy", "time"))
    yield Plot("Loss", _loss(run))
    for metric in _further_metrics([run]):
        if metric.endswith(SUFFIXES[1]):
            with suppress(PsgdsimError):  # an active run may not have written them yet
                name = metric.removesuffix(SUFFIXES[1])
                yield Plot(f"{as_text(in_words(name).capitalize())} of each worker", _workers(run, name))
        elif _changes(run, metric):
            yield Plot(as_text(in_words(metric)), _progress([Group({"": ""}, (run,))], metric, "time"))
    ranks, shares = series.shares(run)
    if ranks:
        yield Plot("Time of each rank" if len(ranks) > 1 else "Time of the rank", _shares(ranks, shares))
    if run.summary.get("links"):
        yield Plot("Load of the busiest links", _links(run))


def _further_metrics(runs: Sequence[StoredRun]) -> list[str]:
    """Return the metrics that scenarios have added, and the values that strategies record, if they have numbers."""
    added = added_metrics(runs)
    means = {name.removesuffix(SUFFIXES[1]) + SUFFIXES[0] for name in added if name.endswith(SUFFIXES[1])}
    omitted = {*means, *STEP_COLUMNS, "version"}  # the version only counts steps
    return [name for name in [*added, *recorded_metrics(runs)] if name not in omitted and first_metric(runs, [name])]


def _changes(run: StoredRun, metric: str) -> bool:
    """Whether the curve of a metric is more than a point or a flat line."""
    _, values = metric_over(run, metric, "step")
    return not _is_constant(values.tolist())


def _is_constant(values: Sequence[float]) -> bool:
    """Whether the finite values are equal, except for the rounding of means."""
    finite = [value for value in values if math.isfinite(value)]
    return all(math.isclose(value, finite[0]) for value in finite)


def of_settings(found: Sequence[Group], metric: str | None, styles: Mapping[str, Style]) -> Iterator[Plot]:
    """Yield the plots that compare a few settings under one legend; `metric` first, or else accuracy or a loss."""
    firsts = [group.runs[0] for group in found]
    if metric := metric or judging(firsts, first_metric(firsts) or ""):
        name = METRICS[metric].capitalize() if metric in METRICS else as_text(in_words(metric))
        yield Plot(f"{name} over time", _progress(found, metric, "time", styles))
        if any(run.summary["bytes"]["total"] for group in found for run in group.runs):
            yield Plot(f"{name} over bytes", _progress(found, metric, "bytes", styles))
    for further in _further_metrics(firsts):
        if further != metric and any(_changes(run, further) for group in found for run in group.runs):
            yield Plot(f"{as_text(in_words(further))} over time", _progress(found, further, "time", styles))
    yield Plot("What ranks spend their time on", _breakdown(found, styles))


def of_overlay(found: Sequence[Group]) -> Iterator[Plot]:
    """Yield the plots of runs that may still be running: their first metric and their training loss."""
    if metric := first_metric([group.runs[0] for group in found]):
        yield Plot(f"{METRICS[metric].capitalize()} over time", _progress(found, metric, "time"))
        yield Plot(f"{METRICS[metric].capitalize()} over steps", _progress(found, metric, "step"))
    label = f"loss{whose(group.runs[0].summary for group in found)}"
    figure, styles = new_figure("time [s]", label, showlegend=False), styles_of(found)
    for group in found:
        _add_curve(figure, *series.losses(group.runs[0]), curve(styles[group.name], group.name) | {"mode": "lines"})
    yield Plot("Loss of each step", figure)


def against_epsilon(found: Sequence[Group], metric: str | None) -> Iterator[Plot]:
    """Yield a plot of final score over epsilon, if epsilons differ; no noise is a horizontal line."""
    if metric in (None, EPSILON) or not is_trade_off(epsilon_of(group.runs[0]) for group in found):
        return
    label, factor = in_words(label_of(str(metric))), 100 if str(metric).startswith("test_accuracy") else 1
    unit = " [%]" if factor > 1 else ""
    figure = new_figure("epsilon", as_text(label) + unit, showlegend=False)
    methods = groups(runs_of(found), *BUDGET_KEYS)[:MAX_CURVES]
    styles = styles_of(methods)
    spent = sorted(filter(math.isfinite, (epsilon_of(group.runs[0]) for group in found)))
    for method in methods:
        scores: dict[float, list[float]] = {}
        for run in sorted(method.runs, key=epsilon_of):
            scores.setdefault(epsilon_of(run), []).append(factor * value_of(run, str(metric)))
        means = {epsilon: interval(values).mean for epsilon, values in scores.items()}
        level, style = means.pop(math.inf, math.nan), styles[method.name]
        figure.add_scatter(x=[*means], y=[*means.values()], **curve(style, method.name))
        figure.add_scatter(
            x=[spent[0] / 1.2, spent[-1] * 1.2], y=[level, level], mode="lines+text", text=["without privacy", ""],
            textposition="bottom right", line={"dash": "dot", "color": style["color"]}, name="without privacy",
        )  # fmt: skip
    figure.update_xaxes(type="log", tickvals=_ROUND, tickformat="~g")
    yield Plot(f"{as_text(label.capitalize())} against epsilon", figure, styles if len(styles) > 1 else None)


def over_settings(ranking: Ranking, tuned: Sequence[str], label: str, among: Sequence[Run]) -> Iterator[Plot]:
    """Yield a plot of the ranking measure over each numeric swept key, other tuned keys at their best."""
    runs = ranking.reading.runs
    keys = [key for key in swept_keys(runs) if all(math.isfinite(magnitude(run.settings.get(key, ""))) for run in runs)]

    def measure(found: Sequence[StoredRun]) -> Reach:
        values = list(map(ranking.measure, found))
        return Reach(interval(values if all(map(math.isfinite, values)) else []))

    for key in sorted(keys, key=lambda key: not is_condition(key))[:_MAX_KEYS]:
        others = [each for each in tuned if each != key]
        chosen = runs_of(ranking.best_of(others), *others)
        if len({run.settings[key] for run in chosen}) < 2:  # the runs with the other values have failed
            continue
        places, curves = curves_over(chosen, key, measure)
        means = [reach.mean.mean for points in curves.values() for reach in points.values() if reach.mean.num]
        if not means or (len(means) > 1 and _is_constant(means)):  # a single point shows where the target is reached
            continue
        styles = styles_of(groups(chosen, key)[:MAX_CURVES], among)
        which = f" (best {len(styles)} of {len(curves)})" if len(styles) < len(curves) else ""
        figure = _over(places, {name: curves[name] for name in styles}, styles, as_text(in_words(key)), in_words(label))
        yield Plot(f"Over the {as_text(in_words(key))}{which}", figure, styles if len(styles) > 1 else None)


def _over(
    places: Mapping[str, float], curves: Mapping[str, Mapping[str, Reach]], styles: Mapping[str, Style], x: str, y: str
) -> Figure:
    figure = new_figure(x, as_text(y), showlegend=False)
    for name, points in curves.items():
        figure.add_scatter(
            x=[places[value] for value in points], y=[reach.mean.mean for reach in points.values()],
            hovertemplate="%{y:.4g}", **curve(styles[name], name),
        )  # fmt: skip
    scale = "log" if is_wide(places.values()) else "linear"
    figure.update_xaxes(type=scale, tickvals=[*places.values()], ticktext=[*map(as_text, places)])
    if is_wide([number for points in curves.values() for reach in points.values() for number in reach.numbers]):
        figure.update_yaxes(type="log", tickvals=_ROUND, tickformat="~g")
    return figure


def speedups(runs: Sequence[Run], among: Sequence[Run]) -> Iterator[Plot]:
    """Yield the plot of the speed-up, if the number of workers varies and there is a baseline."""
    if not (found := _speedups(runs)):
        return
    best = dict(sorted(found.items(), key=lambda item: -[*item[1].values()][-1].mean)[:MAX_CURVES])
    shown = [group for group in groups(runs, "world_size") if group.name in best]
    title = "Speed-up over one worker"
    if models := models_text([run for group in shown for run in group.runs]):
        title = f"Speed-up of one model over one worker, in runs of {models}"
    if len(best) < len(found):
        title += f" (best {len(best)} of {len(found)})"
    if any(point.spread >= point.mean for each in best.values() for point in each.values()):
        title += "; bars without a lower end reach zero"  # which a logarithmic axis cannot show
    styles = styles_of(shown, among)
    yield Plot(title, _speedup(best, styles), styles if len(best) > 1 else None)


def _speedups(runs: Sequence[Run]) -> dict[str, dict[int, Interval]]:
    """Return the speed-up of each setting over its number of ranks; nothing without a baseline."""
    sizes = {run.result.summary["world_size"] for run in runs}
    with suppress(PsgdsimError):  # the baseline is missing, has failed, or has not run yet
        return series.speedup_curves(runs) if len(sizes) > 1 else {}
    return {}


def _speedup(found: Mapping[str, Mapping[int, Interval]], styles: Mapping[str, Style]) -> Figure:
    sizes = sorted({size for each in found.values() for size in each})
    figure = new_figure(in_words("world_size"), "speed-up", showlegend=False)
    figure.add_scatter(
        x=sizes, y=sizes, name="ideal", mode="lines", hoverinfo="skip", line={"color": "#999999", "width": 1}
    )
    for name, each in found.items():
        margins = [point.spread if point.spread > 0 else 0 for point in each.values()]
        figure.add_scatter(
            x=list(each), y=[point.mean for point in each.values()], error_y={"array": margins},
            hovertemplate="%{x} workers: %{y:.3g}", **curve(styles[name], name),
        )  # fmt: skip
    lowest = min(point.mean for each in found.values() for point in each.values())
    ticks = [2.0**power for power in range(min(0, math.floor(math.log2(lowest))), 1)] if lowest > 0 else []
    named = series.sizes_to_name(sizes)
    figure.update_xaxes(type="log", tickvals=named, ticktext=[str(size) for size in named])
    figure.update_yaxes(type="log", tickvals=[*ticks[:-1], *named], tickformat=".3~g")
    return figure


def _add_curve(figure: Figure, xs: np.ndarray, ys: np.ndarray, look: Mapping[str, object]) -> None:
    figure.add_scatter(x=xs.tolist(), y=ys.tolist(), hovertemplate="%{y:.4g}", **look)


def _progress(found: Sequence[Group], metric: str, x: Quantity, styles: Mapping[str, Style] | None = None) -> Figure:
    """Draw the median run of each setting, and the other seeds faintly."""
    title, unit = series.AXIS_LABELS[x], _UNITS[x]
    name = in_words(label_of(metric, [group.runs[0] for group in found]))
    factor, label, form = (100, f"{name} [%]", "%{y:.1f} %") if metric == "test_accuracy" else (1, name, "%{y:.4g}")
    figure = new_figure(title, as_text(label), showlegend=False)
    ends, styles = [], styles or styles_of(found)
    for group in found:
        middle, style = middle_run(group.runs, metric), styles[group.name]
        for run in [*(run for run in group.runs if run is not middle), middle]:
            quantities, values = metric_over(run, metric, x)
            if not is_evaluated([run], metric):  # there is a value for every step
                quantities, values = (each[:: 1 + len(each) // series.MAX_POINTS] for each in (quantities, values))
            points = {"x": quantities.tolist(), "y": (factor * values).tolist()}
            hover = f"%{{x:.4g}} {unit}: {form}{'' if len(found) > 1 else '<extra></extra>'}"
            look = {**curve(style, group.name), "hovertemplate": hover} if run is middle else faint(style["color"])
            figure.add_scatter(**points, **look | {"legendgroup": group.name})
            ends += [float(quantity) for quantity in quantities[-1:] if quantity > 0]
    is_log = x == "bytes" and max(ends, default=0) > _WIDE_RANGE * min(ends, default=0)
    figure.update_xaxes(**({"type": "log", "dtick": 1} if is_log else {"rangemode": "tozero"}))
    return figure


def _workers(run: StoredRun, metric: str) -> Figure:
    """Draw a metric of each worker faintly, and its statistics over all workers."""
    times, each, statistics = series.worker_curves(run, metric)
    figure = new_figure(series.AXIS_LABELS["time"], as_text(in_words(label_of(metric, [run]))))
    for worker in range(0, each.shape[1], math.ceil(each.shape[1] / _MAX_WORKERS)):
        look = {**faint("#808080"), "hoverinfo": "name+y", "name": f"worker {worker}"}
        figure.add_scatter(x=times.tolist(), y=each[:, worker].tolist(), **look)
    for place, (name, values) in enumerate(statistics.items()):
        _add_curve(figure, times, values, curve(curve_style(place), name))
    figure.update_xaxes(rangemode="tozero")
    return figure


def _breakdown(found: Sequence[Group], styles: Mapping[str, Style]) -> Figure:
    places = list(range(len(found)))
    figure = new_figure("share of a worker's time [%]", "", barmode="stack")
    figure.update_layout(margin={"t": 75})  # beside long names, the legend would reach under the toolbar
    for activity, parts in series.breakdown([group.runs for group in found]).items():
        figure.add_bar(
            y=places, x=parts, name=activity, orientation="h", marker={"color": SHADES[activity]},
            hovertext=[as_text(group.name) for group in found], hovertemplate="%{hovertext}<br>%{x:.1f} %",
        )  # fmt: skip
    figure.update_xaxes(range=[0, 100])
    lines = (textwrap.wrap(setting_in_words(group.name), _NAME_WIDTH, max_lines=2) for group in found)
    names = ("<br>".join(map(as_text, each)) for each in lines)
    labels = [f"{name} {mark(styles[group.name])}" for name, group in zip(names, found, strict=True)]
    figure.update_yaxes(autorange="reversed", tickvals=places, ticktext=labels, automargin=True)
    return figure


def _loss(run: StoredRun) -> Figure:
    figure = new_figure("time [s]", f"loss{whose([run.summary])}")
    look = {"name": "training, mean of ranks", "mode": "lines", "line": {"color": SHADES["compute"], "width": 1.5}}
    _add_curve(figure, *series.losses(run), look)
    num_models = len(np.unique(run.evals["model"]))
    name = f"test, best of {num_models} models" if num_models > 1 else "test"
    _add_curve(figure, *metric_over(run, "test_loss", "time"), curve(curve_style(1), name))
    figure.update_xaxes(rangemode="tozero")
    return figure


def _shares(ranks: Sequence[int], parts: Mapping[Activity, np.ndarray]) -> Figure:
    figure = new_figure("rank", "share of its time [%]", barmode="stack", bargap=0.1)
    for activity, values in parts.items():
        figure.add_bar(
            x=ranks, y=values.tolist(), name=activity, marker={"color": SHADES[activity]}, hovertemplate="%{y:.1f} %"
        )
    figure.update_yaxes(range=[0, 100])
    figure.update_xaxes(**({"tickvals": ranks} if len(ranks) <= 16 else {}))
    return figure


def _links(run: StoredRun) -> Figure:
    ends, found = series.busiest_links(run, _NUM_LINKS)
    figure = new_figure("time [s]", "load [%]")
    for i, (name, values) in enumerate(found.items()):
        look = {**curve(curve_style(i), link_in_words(name)), "mode": "lines"}
        figure.add_scatter(x=ends.tolist(), y=values.tolist(), hovertemplate="%{x:.4g} s: %{y:.0f} %", **look)
    figure.update_yaxes(rangemode="tozero")
    return figure
