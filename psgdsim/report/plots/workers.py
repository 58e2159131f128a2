"""The plot of a metric for each worker over time."""

from __future__ import annotations

from typing import TYPE_CHECKING

from psgdsim.report.metrics import metric_label
from psgdsim.report.plots.colours import COLOURS, curve_style
from psgdsim.report.plots.curves import finish, new_axes
from psgdsim.report.plots.legends import legend_below
from psgdsim.report.plots.text import escape_label, keys_in_words
from psgdsim.report.series import AXIS_LABELS, worker_curves

if TYPE_CHECKING:
    from matplotlib.axes import Axes

    from psgdsim.runs.results import StoredRun


def plot_workers(
    result: StoredRun, metric: str | None = None, *, ax: Axes | None = None, title: str | None = None
) -> Axes:
    """Draw a metric over time for each worker, with the mean and the worst tenth; of several models, the first.

    Args:
        result: a run with `evaluate.per_worker`.
        metric: a column of `worker_evals.csv`; by default the test accuracy, or else the test loss.
        ax: where to draw; by default on a new figure.
        title: above the axes.

    Raises:
        PsgdsimError: the run has no such values.
    """
    metric = metric or ("test_accuracy" if "test_accuracy" in result.worker_evals else "test_loss")
    times, scores, statistics = worker_curves(result, metric)
    axes, num = new_axes(ax), scores.shape[1]
    if num <= len(COLOURS):
        for worker in range(num):
            axes.plot(
                times, scores[:, worker], color=COLOURS[worker], linewidth=1, marker=".", label=f"worker {worker}"
            )
    else:
        lines = axes.plot(times, scores, color="0.6", linewidth=0.7, alpha=max(0.1, min(0.7, 20 / num)))
        lines[0].set_label(f"each of {num} workers")
    for place, (name, values) in enumerate(statistics.items()):
        style = curve_style(place)
        if num <= len(COLOURS):  # the workers have the colours
            style["color"] = "black"
        axes.plot(times, values, label=name, markevery=1 + len(times) // 20, **style)
    axes.set_xlabel(AXIS_LABELS["time"])
    axes.set_ylabel(escape_label(keys_in_words(metric_label(metric, [result]))))
    legend_below(axes, owns_figure=ax is None)
    return finish(axes, title)
