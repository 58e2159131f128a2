"""Interactive plotly figures of one run or of several settings."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from psgdsim.base.grouping import group_pairs
from psgdsim.base.io.file_list import suppress_unless_damaged
from psgdsim.base.lazy import np
from psgdsim.core.columns import STEP_COLUMNS, Activity
from psgdsim.core.metrics.workers import STATISTIC_SUFFIXES
from psgdsim.core.privacy import EPSILON_COLUMN
from psgdsim.report import series
from psgdsim.report.compare.groups import LabelledRun, SeedGroup, group_runs, ungroup_runs
from psgdsim.report.compare.privacy import BUDGET_KEYS, has_different_budgets, spent_epsilon
from psgdsim.report.compare.ranking import GroupRanking
from psgdsim.report.compare.speedup import models_text
from psgdsim.report.compare.statistics import Interval, mean_interval
from psgdsim.report.html.plot_style import (
    MAX_CURVES,
    curve_options,
    escape_markup,
    faint_options,
    legend_symbol,
    new_figure,
)
from psgdsim.report.html.question import is_condition, swept_keys
from psgdsim.report.large_models import metric_label_suffix
from psgdsim.report.metrics import (
    METRICS,
    Quantity,
    added_metrics,
    first_metric,
    has_protected,
    is_evaluated,
    metric_label,
    metric_over,
    metric_value,
    middle_run,
    recorded_metrics,
)
from psgdsim.report.personal import default_metric
from psgdsim.report.plots.colours import Style, curve_style, group_styles
from psgdsim.report.plots.curves import ACTIVITY_COLOURS
from psgdsim.report.plots.over_setting import SettingResult, curves_over_setting, needs_log_scale
from psgdsim.report.plots.text import keys_in_words, link_in_words, setting_in_words
from psgdsim.report.units import parse_magnitude
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.timeline import LostTimeline

if TYPE_CHECKING:
    from plotly.graph_objects import Figure

_UNITS: Final = {"time": "s", "bytes": "MB", "step": "steps"}

_WIDE_RANGE: Final = 20
"""From this ratio on, bytes are drawn on a logarithmic axis."""

_ROUND_TICKS: Final = [digit * 10.0**power for power in range(-6, 9) for digit in (1, 2, 5)]

_NUM_LINKS: Final = 4
_MAX_KEYS: Final = 3
_NAME_WIDTH: Final = 26

_MAX_WORKERS: Final = 100
"""The maximum number of workers whose curves are drawn."""


class ReportPlot(NamedTuple):
    """A plot with a heading and, if the plot has a separate legend, the curve styles by name."""

    heading: str
    figure: Figure
    legend: Mapping[str, Style] | None = None


def run_plots(run: StoredRun) -> Iterator[ReportPlot]:
    """Yield the plots of one run, which may still be running."""
    if has_protected([run]):
        yield from _protected_plots([SeedGroup({"": ""}, (run,))])
        return
    if run.summary["final"]["test_accuracy"] is not None:
        yield ReportPlot("Test accuracy", _metric_figure([SeedGroup({"": ""}, (run,))], "test_accuracy", "time"))
    yield ReportPlot("Loss", _loss_figure(run))
    for metric in _extra_metrics([run]):
        if metric.endswith(STATISTIC_SUFFIXES[1]):
            with suppress_unless_damaged():  # an active run may not have written them yet
                name = metric.removesuffix(STATISTIC_SUFFIXES[1])
                yield ReportPlot(
                    f"{escape_markup(keys_in_words(name).capitalize())} of each worker", _workers_figure(run, name)
                )
        elif _metric_varies(run, metric):
            yield ReportPlot(
                escape_markup(keys_in_words(metric)), _metric_figure([SeedGroup({"": ""}, (run,))], metric, "time")
            )
    ranks, shares = series.activity_shares(run)
    if ranks:
        yield ReportPlot(
            "Time of each rank" if len(ranks) > 1 else "Time of the rank", _rank_shares_figure(ranks, shares)
        )
    if run.summary.get("links"):
        with suppress(LostTimeline):
            yield ReportPlot("Load of the busiest links", _link_load_figure(run))


def _protected_plots(
    seed_groups: Sequence[SeedGroup], styles: Mapping[str, Style] | None = None
) -> Iterator[ReportPlot]:
    """Yield the plots of real private runs, which have only evaluations without times."""
    firsts = [group.runs[0] for group in seed_groups]
    for metric in (*METRICS, *added_metrics(firsts)):
        if first_metric(firsts, [metric]):
            heading = f"{escape_markup(keys_in_words(metric_label(metric)).capitalize())} over steps"
            yield ReportPlot(heading, _metric_figure(seed_groups, metric, "step", styles))


def _extra_metrics(runs: Sequence[StoredRun]) -> list[str]:
    """Return the metrics added by scenarios or recorded by strategies, except metrics without numbers."""
    added = added_metrics(runs)
    means = {
        name.removesuffix(STATISTIC_SUFFIXES[1]) + STATISTIC_SUFFIXES[0]
        for name in added
        if name.endswith(STATISTIC_SUFFIXES[1])
    }
    omitted = {*means, *STEP_COLUMNS, "version"}  # the version only counts steps
    return [name for name in [*added, *recorded_metrics(runs)] if name not in omitted and first_metric(runs, [name])]


def _metric_varies(run: StoredRun, metric: str) -> bool:
    """Whether the curve of a metric is more than a point or a flat line."""
    _, values = metric_over(run, metric, "step")
    return not _is_constant(values.tolist())


def _is_constant(values: Sequence[float]) -> bool:
    """Whether the finite values are equal, except for the rounding of means."""
    finite = [value for value in values if math.isfinite(value)]
    return all(math.isclose(value, finite[0]) for value in finite)


def comparison_plots(
    seed_groups: Sequence[SeedGroup], metric: str | None, styles: Mapping[str, Style]
) -> Iterator[ReportPlot]:
    """Yield the plots that compare a few settings under one legend; `metric` first, or else accuracy or a loss."""
    firsts = [group.runs[0] for group in seed_groups]
    if has_protected(firsts):
        yield from _protected_plots(seed_groups, styles)
        return
    if metric := metric or default_metric(firsts, first_metric(firsts) or ""):
        name = METRICS[metric].capitalize() if metric in METRICS else escape_markup(keys_in_words(metric))
        yield ReportPlot(f"{name} over time", _metric_figure(seed_groups, metric, "time", styles))
        if any(run.summary["bytes"]["total"] for group in seed_groups for run in group.runs):
            yield ReportPlot(f"{name} over bytes", _metric_figure(seed_groups, metric, "bytes", styles))
    for further in _extra_metrics(firsts):
        if further != metric and any(_metric_varies(run, further) for group in seed_groups for run in group.runs):
            yield ReportPlot(
                f"{escape_markup(keys_in_words(further))} over time",
                _metric_figure(seed_groups, further, "time", styles),
            )
    yield ReportPlot("What ranks spend their time on", _breakdown_figure(seed_groups, styles))


def overlay_plots(seed_groups: Sequence[SeedGroup]) -> Iterator[ReportPlot]:
    """Yield the plots of the first metric and the training loss, for runs that may still be running."""
    if metric := first_metric([group.runs[0] for group in seed_groups]):
        yield ReportPlot(f"{METRICS[metric].capitalize()} over time", _metric_figure(seed_groups, metric, "time"))
        yield ReportPlot(f"{METRICS[metric].capitalize()} over steps", _metric_figure(seed_groups, metric, "step"))
    label = f"loss{metric_label_suffix(group.runs[0].summary for group in seed_groups)}"
    figure, styles = new_figure("time [s]", label, showlegend=False), group_styles(seed_groups)
    for group in seed_groups:
        _add_curve(
            figure, *series.loss_curve(group.runs[0]), curve_options(styles[group.name], group.name) | {"mode": "lines"}
        )
    yield ReportPlot("Loss of each step", figure)


def epsilon_plots(seed_groups: Sequence[SeedGroup], metric: str | None) -> Iterator[ReportPlot]:
    """Yield a plot of final score over epsilon, if epsilons differ; no noise is a horizontal line."""
    if metric in (None, EPSILON_COLUMN) or not has_different_budgets(
        spent_epsilon(group.runs[0]) for group in seed_groups
    ):
        return
    label, factor = keys_in_words(metric_label(str(metric))), 100 if str(metric).startswith("test_accuracy") else 1
    unit = " [%]" if factor > 1 else ""
    figure = new_figure("epsilon", escape_markup(label) + unit, showlegend=False)
    methods = group_runs(ungroup_runs(seed_groups), *BUDGET_KEYS)[:MAX_CURVES]
    styles = group_styles(methods)
    spent = sorted(filter(math.isfinite, (spent_epsilon(group.runs[0]) for group in seed_groups)))
    for method in methods:
        runs = sorted(method.runs, key=spent_epsilon)
        scores = group_pairs((spent_epsilon(run), factor * metric_value(run, str(metric))) for run in runs)
        means = {epsilon: mean_interval(values).mean for epsilon, values in scores.items()}
        level, style = means.pop(math.inf, math.nan), styles[method.name]
        figure.add_scatter(x=[*means], y=[*means.values()], **curve_options(style, method.name))
        figure.add_scatter(
            x=[spent[0] / 1.2, spent[-1] * 1.2], y=[level, level], mode="lines+text", text=["without privacy", ""],
            textposition="bottom right", line={"dash": "dot", "color": style["color"]}, name="without privacy",
        )  # fmt: skip
    figure.update_xaxes(type="log", tickvals=_ROUND_TICKS, tickformat="~g")
    yield ReportPlot(
        f"{escape_markup(label.capitalize())} against epsilon", figure, styles if len(styles) > 1 else None
    )


def swept_key_plots(
    ranking: GroupRanking, tuned: Sequence[str], label: str, among: Sequence[LabelledRun]
) -> Iterator[ReportPlot]:
    """Yield a plot of the ranking measure over each numeric swept key, other tuned keys at their best."""
    runs = ranking.reading.runs
    keys = [
        key
        for key in swept_keys(runs)
        if all(math.isfinite(parse_magnitude(run.settings.get(key, ""))) for run in runs)
    ]

    def measure(seeds: Sequence[StoredRun]) -> SettingResult:
        values = list(map(ranking.measure, seeds))
        return SettingResult(mean_interval(values if all(map(math.isfinite, values)) else []))

    for key in sorted(keys, key=lambda key: not is_condition(key))[:_MAX_KEYS]:
        others = [other for other in tuned if other != key]
        chosen = ungroup_runs(ranking.best_of(others), *others)
        if len({run.settings[key] for run in chosen}) < 2:  # the runs with the other values have failed
            continue
        places, curves = curves_over_setting(chosen, key, measure)
        means = [reach.mean.mean for points in curves.values() for reach in points.values() if reach.mean.num]
        if not means or (len(means) > 1 and _is_constant(means)):  # a single point shows where the target is reached
            continue
        styles = group_styles(group_runs(chosen, key)[:MAX_CURVES], among)
        which = f" (best {len(styles)} of {len(curves)})" if len(styles) < len(curves) else ""
        figure = _swept_key_figure(
            places,
            {name: curves[name] for name in styles},
            styles,
            escape_markup(keys_in_words(key)),
            keys_in_words(label),
        )
        yield ReportPlot(
            f"Over the {escape_markup(keys_in_words(key))}{which}", figure, styles if len(styles) > 1 else None
        )


def _swept_key_figure(
    places: Mapping[str, float],
    curves: Mapping[str, Mapping[str, SettingResult]],
    styles: Mapping[str, Style],
    x: str,
    y: str,
) -> Figure:
    figure = new_figure(x, escape_markup(y), showlegend=False)
    for name, points in curves.items():
        figure.add_scatter(
            x=[places[value] for value in points], y=[reach.mean.mean for reach in points.values()],
            error_y=_error_bars(reach.mean for reach in points.values()),
            hovertemplate="%{y:.4g}", **curve_options(styles[name], name),
        )  # fmt: skip
    scale = "log" if needs_log_scale(places.values()) else "linear"
    figure.update_xaxes(type=scale, tickvals=[*places.values()], ticktext=[*map(escape_markup, places)])
    if needs_log_scale([number for points in curves.values() for reach in points.values() for number in reach.numbers]):
        figure.update_yaxes(type="log", tickvals=_ROUND_TICKS, tickformat="~g")
    return figure


def _error_bars(intervals: Iterable[Interval]) -> dict[str, object]:
    margins = [interval.spread if interval.spread > 0 else 0 for interval in intervals]
    return {"array": margins, "visible": any(margins)}


def speedup_plots(runs: Sequence[LabelledRun], among: Sequence[LabelledRun]) -> Iterator[ReportPlot]:
    """Yield the plot of the speed-up, if the number of workers varies and there is a baseline."""
    if not (curves := _speedup_curves(runs)):
        return
    best = dict(sorted(curves.items(), key=lambda item: -[*item[1].values()][-1].mean)[:MAX_CURVES])
    shown = [group for group in group_runs(runs, "world_size") if group.name in best]
    title = "Speed-up over one worker"
    if models := models_text([run for group in shown for run in group.runs]):
        title = f"Speed-up of one model over one worker, in runs of {models}"
    if len(best) < len(curves):
        title += f" (best {len(best)} of {len(curves)})"
    if any(point.spread >= point.mean for points in best.values() for point in points.values()):
        title += "; bars without a lower end reach zero"  # which a logarithmic axis cannot show
    styles = group_styles(shown, among)
    yield ReportPlot(title, _speedup_figure(best, styles), styles if len(best) > 1 else None)


def _speedup_curves(runs: Sequence[LabelledRun]) -> dict[str, dict[int, Interval]]:
    """Return the speed-up of each setting over the number of ranks; empty without a baseline."""
    sizes = {run.result.summary["world_size"] for run in runs}
    with suppress_unless_damaged():  # the baseline is missing, has failed, or has not run yet
        return series.speedup_curves(runs) if len(sizes) > 1 else {}
    return {}


def _speedup_figure(curves: Mapping[str, Mapping[int, Interval]], styles: Mapping[str, Style]) -> Figure:
    sizes = sorted({size for points in curves.values() for size in points})
    figure = new_figure(keys_in_words("world_size"), "speed-up", showlegend=False)
    figure.add_scatter(
        x=sizes, y=sizes, name="ideal", mode="lines", hoverinfo="skip", line={"color": "#999999", "width": 1}
    )
    for name, points in curves.items():
        figure.add_scatter(
            x=list(points), y=[point.mean for point in points.values()], error_y=_error_bars(points.values()),
            hovertemplate="%{x} workers: %{y:.3g}", **curve_options(styles[name], name),
        )  # fmt: skip
    lowest = min(point.mean for points in curves.values() for point in points.values())
    ticks = [2.0**power for power in range(min(0, math.floor(math.log2(lowest))), 1)] if lowest > 0 else []
    named = series.sizes_to_name(sizes)
    figure.update_xaxes(type="log", tickvals=named, ticktext=[str(size) for size in named])
    figure.update_yaxes(type="log", tickvals=[*ticks[:-1], *named], tickformat=".3~g")
    return figure


def _add_curve(figure: Figure, xs: np.ndarray, ys: np.ndarray, options: Mapping[str, object]) -> None:
    figure.add_scatter(x=xs.tolist(), y=ys.tolist(), hovertemplate="%{y:.4g}", **options)


def _metric_figure(
    seed_groups: Sequence[SeedGroup], metric: str, x: Quantity, styles: Mapping[str, Style] | None = None
) -> Figure:
    """Draw the median run of each setting, and the other seeds faintly."""
    title, unit = series.AXIS_LABELS[x], _UNITS[x]
    name = keys_in_words(metric_label(metric, [group.runs[0] for group in seed_groups]))
    factor, label, form = (100, f"{name} [%]", "%{y:.1f} %") if metric == "test_accuracy" else (1, name, "%{y:.4g}")
    figure = new_figure(title, escape_markup(label), showlegend=False)
    ends, styles = [], styles or group_styles(seed_groups)
    for group in seed_groups:
        middle, style = middle_run(group.runs, metric), styles[group.name]
        for run in [*(run for run in group.runs if run is not middle), middle]:
            quantities, values = metric_over(run, metric, x)
            if not is_evaluated([run], metric):  # there is a value for every step
                quantities, values = (array[:: 1 + len(array) // series.MAX_POINTS] for array in (quantities, values))
            points = {"x": quantities.tolist(), "y": (factor * values).tolist()}
            hover = f"%{{x:.4g}} {unit}: {form}{'' if len(seed_groups) > 1 else '<extra></extra>'}"
            options = (
                {**curve_options(style, group.name), "hovertemplate": hover}
                if run is middle
                else faint_options(style["color"])
            )
            figure.add_scatter(**points, **options | {"legendgroup": group.name})
            ends += [float(quantity) for quantity in quantities[-1:] if quantity > 0]
    is_log = x == "bytes" and max(ends, default=0) > _WIDE_RANGE * min(ends, default=0)
    figure.update_xaxes(**({"type": "log", "dtick": 1} if is_log else {"rangemode": "tozero"}))
    return figure


def _workers_figure(run: StoredRun, metric: str) -> Figure:
    """Draw a metric faintly for each worker, together with the statistics over all workers."""
    times, scores, statistics = series.worker_curves(run, metric)
    figure = new_figure(series.AXIS_LABELS["time"], escape_markup(keys_in_words(metric_label(metric, [run]))))
    for worker in range(0, scores.shape[1], math.ceil(scores.shape[1] / _MAX_WORKERS)):
        options = {**faint_options("#808080"), "hoverinfo": "name+y", "name": f"worker {worker}"}
        figure.add_scatter(x=times.tolist(), y=scores[:, worker].tolist(), **options)
    for place, (name, values) in enumerate(statistics.items()):
        _add_curve(figure, times, values, curve_options(curve_style(place), name))
    figure.update_xaxes(rangemode="tozero")
    return figure


def _breakdown_figure(seed_groups: Sequence[SeedGroup], styles: Mapping[str, Style]) -> Figure:
    places = list(range(len(seed_groups)))
    figure = new_figure("share of a worker's time [%]", "", barmode="stack")
    figure.update_layout(margin={"t": 75})  # beside long names, the legend would reach under the toolbar
    for activity, parts in series.time_breakdown([group.runs for group in seed_groups]).items():
        figure.add_bar(
            y=places, x=parts, name=activity, orientation="h", marker={"color": ACTIVITY_COLOURS[activity]},
            hovertext=[escape_markup(group.name) for group in seed_groups], hovertemplate="%{hovertext}<br>%{x:.1f} %",
        )  # fmt: skip
    figure.update_xaxes(range=[0, 100])
    lines = (textwrap.wrap(setting_in_words(group.name), _NAME_WIDTH, max_lines=2) for group in seed_groups)
    names = ("<br>".join(map(escape_markup, wrapped)) for wrapped in lines)
    labels = [f"{name} {legend_symbol(styles[group.name])}" for name, group in zip(names, seed_groups, strict=True)]
    figure.update_yaxes(autorange="reversed", tickvals=places, ticktext=labels, automargin=True)
    return figure


def _loss_figure(run: StoredRun) -> Figure:
    figure = new_figure("time [s]", f"loss{metric_label_suffix([run.summary])}")
    options = {
        "name": "training, mean of ranks",
        "mode": "lines",
        "line": {"color": ACTIVITY_COLOURS["compute"], "width": 1.5},
    }
    _add_curve(figure, *series.loss_curve(run), options)
    num_models = len(np.unique(run.evals["model"]))
    name = f"test, result of {num_models} models" if num_models > 1 else "test"
    _add_curve(figure, *metric_over(run, "test_loss", "time"), curve_options(curve_style(1), name))
    figure.update_xaxes(rangemode="tozero")
    return figure


def _rank_shares_figure(ranks: Sequence[int], parts: Mapping[Activity, np.ndarray]) -> Figure:
    figure = new_figure("rank", "share of its time [%]", barmode="stack", bargap=0.1)
    for activity, values in parts.items():
        figure.add_bar(
            x=ranks,
            y=values.tolist(),
            name=activity,
            marker={"color": ACTIVITY_COLOURS[activity]},
            hovertemplate="%{y:.1f} %",
        )
    figure.update_yaxes(range=[0, 100])
    figure.update_xaxes(**({"tickvals": ranks} if len(ranks) <= 16 else {}))
    return figure


def _link_load_figure(run: StoredRun) -> Figure:
    ends, loads = series.busiest_links(run, _NUM_LINKS)
    figure = new_figure("time [s]", "load [%]")
    for i, (name, values) in enumerate(loads.items()):
        options = {**curve_options(curve_style(i), link_in_words(name)), "mode": "lines"}
        figure.add_scatter(x=ends.tolist(), y=values.tolist(), hovertemplate="%{x:.4g} s: %{y:.0f} %", **options)
    figure.update_yaxes(rangemode="tozero")
    return figure
