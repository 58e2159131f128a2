"""Plots of the time to a target: over ranks, or one line per setting."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.wording import for_caller
from psgdsim.report.compare.groups import SIZE, Run, groups
from psgdsim.report.compare.statistics import interval, until
from psgdsim.report.large_models import whose
from psgdsim.report.metrics import label_of, require_metric
from psgdsim.report.plots.colours import Style, styles_of
from psgdsim.report.plots.curves import finish, new_axes
from psgdsim.report.plots.legends import legend_below, mark_cuts
from psgdsim.report.plots.over_setting import ENDED, Reach, draw_over
from psgdsim.report.plots.text import as_label, as_typed, in_words
from psgdsim.runs.results import StoredRun

if TYPE_CHECKING:
    from matplotlib.axes import Axes


def plot_target(
    runs: Sequence[Run],
    target: float,
    over: str | None,
    title: str | None,
    ax: Axes | None,
    metric: str = "test_accuracy",
    among: Sequence[Run] = (),
) -> Axes:
    """Draw the time to a metric's value with a margin of 95 % confidence over seeds.

    Over a setting, or over ranks if the runs differ in their number; else a line for each setting, the quickest first.
    Runs that miss the target are marked at their end. `among` has the runs of all panels, which share their styles.

    Raises:
        PsgdsimError: the models of the runs do not classify, or no run has the metric.
    """
    if metric == "test_accuracy" and any(run.result.summary["final"]["test_accuracy"] is None for run in runs):
        raise PsgdsimError("target: expected runs that are evaluated by their test accuracy; some are not")
    require_metric([run.result for run in runs], metric, for_caller("--y train_loss", 'y="train_loss"'))
    owner = whose(run.result.summary for run in runs)
    label = as_typed(f"time to a {in_words(label_of(metric))} of {target:.4g}{owner} [s]")
    axes, over = new_axes(ax), default_over(runs, over)
    if over is None:
        found = {group.name: reach_of(group.runs, target, metric) for group in groups(runs)}
        _draw_lines(axes, found, styles_of(groups(among or runs)), label)
        if ax is None:
            axes.figure.set_size_inches(6.4, 1.2 + 0.35 * len(axes.get_yticks()))  # type: ignore[union-attr]
    else:
        draw_over(runs, over, lambda found: reach_of(found, target, metric), label, axes, among)
        if any(math.isinf(until(target, "time", metric)(run.result)) for run in runs):
            _explain(axes, "^")
    if axes.get_legend_handles_labels()[0]:
        legend_below(axes, is_own=ax is None)
    return finish(axes, title)


def default_over(runs: Sequence[Run], over: str | None) -> str | None:
    """Return the setting that the time to a target is drawn over: the number of ranks if it varies, or none."""
    return SIZE if over is None and len({run.result.summary[SIZE] for run in runs}) > 1 else over


def reach_of(runs: Sequence[StoredRun], target: float, metric: str) -> Reach:
    """Return the time that the runs of one setting need to reach a metric's value."""
    times = [until(target, "time", metric)(run) for run in runs]
    ended = [run.summary["time_s"] for run, time in zip(runs, times, strict=True) if math.isinf(time)]
    return Reach(interval(times), tuple(ended))


def _draw_lines(axes: Axes, found: Mapping[str, Reach], styles: Mapping[str, Style], label: str) -> None:
    ranked = sorted(found.items(), key=lambda item: _rank(item[1]))
    for row, (name, reach) in enumerate(ranked):
        margin = reach.mean.spread if reach.mean.spread > 0 else 0
        look = {key: styles[name][key] for key in ("color", "marker")}
        axes.errorbar(reach.mean.mean, row, xerr=margin, capsize=4, **look)
        axes.plot(reach.ended, [row] * len(reach.ended), marker=">", color="black", **ENDED)
    axes.set_yticks(range(len(ranked)), [as_label(name) for name, _ in ranked])
    axes.set_ylim(len(ranked) - 0.5, -0.5)
    axes.set_xlim(left=0)
    axes.set_xlabel(label)
    bars = [(row, each.mean, each.spread, styles[name]["color"]) for row, (name, (each, _)) in enumerate(ranked)]
    mark_cuts(axes, bars, is_vertical=False)
    if any(reach.ended for reach in found.values()):
        _explain(axes, ">")


def _rank(reach: Reach) -> tuple[float, float]:
    """Return a sort key that is smaller if more runs reached the target, and sooner."""
    share = reach.mean.num / (reach.mean.num + len(reach.ended))
    return -share, reach.mean.mean if reach.mean.num else min(reach.ended)


def _explain(axes: Axes, marker: str) -> None:
    """Add a legend entry for the hollow markers of runs that missed the target."""
    axes.plot([], [], marker=marker, color="black", label="ended without reaching it", **ENDED)
