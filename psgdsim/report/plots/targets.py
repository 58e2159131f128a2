"""Plots of the time to a target: over ranks, or one line per setting."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.output.wording import cli_or_python
from psgdsim.report.compare.groups import WORLD_SIZE, LabelledRun, group_runs
from psgdsim.report.compare.statistics import cost_to_target, mean_interval
from psgdsim.report.large_models import metric_label_suffix
from psgdsim.report.metrics import metric_label, require_metric
from psgdsim.report.plots.colours import Style, group_styles
from psgdsim.report.plots.curves import finish, new_axes
from psgdsim.report.plots.legends import legend_below, mark_clipped_intervals
from psgdsim.report.plots.over_setting import MISSED_STYLE, SettingResult, draw_over_setting
from psgdsim.report.plots.text import escape_label, keys_in_words, setting_label
from psgdsim.runs.results import StoredRun

if TYPE_CHECKING:
    from matplotlib.axes import Axes


def plot_target(
    runs: Sequence[LabelledRun],
    target: float,
    over: str | None,
    title: str | None,
    ax: Axes | None,
    metric: str = "test_accuracy",
    among: Sequence[LabelledRun] = (),
) -> Axes:
    """Draw the time to a metric's value with a margin of 95 % confidence over seeds.

    Over a setting, or over ranks if the number of ranks varies; else a line for each setting, the quickest first.
    Runs that miss the target are marked at their end time. `among` has the runs of all panels, which share the same
    styles.

    Raises:
        PsgdsimError: the models of the runs do not classify, or no run has the metric.
    """
    if metric == "test_accuracy" and any(run.result.summary["final"]["test_accuracy"] is None for run in runs):
        raise PsgdsimError("target: expected runs that are evaluated by their test accuracy; some are not")
    require_metric([run.result for run in runs], metric, cli_or_python("--y train_loss", 'y="train_loss"'))
    owner = metric_label_suffix(run.result.summary for run in runs)
    label = escape_label(f"time to a {keys_in_words(metric_label(metric))} of {target:.4g}{owner} [s]")
    axes, over = new_axes(ax), default_over(runs, over)
    if over is None:
        results = {group.name: time_to_target(group.runs, target, metric) for group in group_runs(runs)}
        _draw_lines(axes, results, group_styles(group_runs(among or runs)), label)
        if ax is None:
            axes.figure.set_size_inches(6.4, 1.2 + 0.35 * len(axes.get_yticks()))  # type: ignore[union-attr]
    else:
        draw_over_setting(runs, over, lambda results: time_to_target(results, target, metric), label, axes, among)
        if any(math.isinf(cost_to_target(target, "time", metric)(run.result)) for run in runs):
            _add_missed_legend(axes, "^")
    if axes.get_legend_handles_labels()[0]:
        legend_below(axes, owns_figure=ax is None)
    return finish(axes, title)


def default_over(runs: Sequence[LabelledRun], over: str | None) -> str | None:
    """Return the setting that the time to a target is drawn over: the number of ranks if it varies, or none."""
    return WORLD_SIZE if over is None and len({run.result.summary[WORLD_SIZE] for run in runs}) > 1 else over


def time_to_target(runs: Sequence[StoredRun], target: float, metric: str) -> SettingResult:
    """Return the time that the runs of one setting need to reach a metric's value."""
    times = [cost_to_target(target, "time", metric)(run) for run in runs]
    ended = [run.summary["time_s"] for run, time in zip(runs, times, strict=True) if math.isinf(time)]
    return SettingResult(mean_interval(times), tuple(ended))


def _draw_lines(axes: Axes, results: Mapping[str, SettingResult], styles: Mapping[str, Style], label: str) -> None:
    ranked = sorted(results.items(), key=lambda item: _sort_key(item[1]))
    for row, (name, reach) in enumerate(ranked):
        margin = reach.mean.spread if reach.mean.spread > 0 else 0
        style = {key: styles[name][key] for key in ("color", "marker")}
        axes.errorbar(reach.mean.mean, row, xerr=margin, capsize=4, **style)
        axes.plot(reach.ended, [row] * len(reach.ended), marker=">", color="black", **MISSED_STYLE)
    axes.set_yticks(range(len(ranked)), [setting_label(name) for name, _ in ranked])
    axes.set_ylim(len(ranked) - 0.5, -0.5)
    axes.set_xlim(left=0)
    axes.set_xlabel(label)
    bars = [(row, stats.mean, stats.spread, styles[name]["color"]) for row, (name, (stats, _)) in enumerate(ranked)]
    mark_clipped_intervals(axes, bars, is_vertical=False)
    if any(reach.ended for reach in results.values()):
        _add_missed_legend(axes, ">")


def _sort_key(reach: SettingResult) -> tuple[float, float]:
    """Return a sort key that is smaller if more runs reached the target, and sooner."""
    share = reach.mean.num / (reach.mean.num + len(reach.ended))
    return -share, reach.mean.mean if reach.mean.num else min(reach.ended)


def _add_missed_legend(axes: Axes, marker: str) -> None:
    """Add a legend entry for the hollow markers of runs that missed the target."""
    axes.plot([], [], marker=marker, color="black", label="ended without reaching it", **MISSED_STYLE)
