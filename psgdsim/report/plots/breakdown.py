"""Plots of the workers' time per activity, and of gradient staleness."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.core.columns import ACTIVITIES
from psgdsim.report import series
from psgdsim.report.plots.colours import Style, method_styles
from psgdsim.report.plots.curves import ACTIVITY_COLOURS, finish, new_axes
from psgdsim.report.plots.legends import legend_below
from psgdsim.report.plots.text import setting_label

if TYPE_CHECKING:
    from matplotlib.axes import Axes

    from psgdsim.runs.results import StoredRun

_HATCHES: Final = {"compute": "", "encode": "////", "transfer": "....", "wait": ""}
_PATTERNS: Final = ("", "////", "....", "xxxx")
"""Hatches keep the bars distinguishable in greyscale."""


def plot_breakdown(
    results: Mapping[str, Sequence[StoredRun]], *, ax: Axes | None = None, title: str | None = None
) -> Axes:
    """Draw the share of time that workers compute, encode, transfer and wait, with one bar per setting.

    Args:
        results: name -> runs, of which the mean is drawn.
        ax: where to draw; by default on a new figure.
        title: above the axes.
    """
    axes = new_axes(ax)
    starts = [0.0] * len(results)
    for activity, parts in series.time_breakdown(results.values()).items():
        axes.barh(
            range(len(results)), parts, left=starts, height=0.7, label=activity, color=ACTIVITY_COLOURS[activity],
            hatch=_HATCHES[activity], edgecolor="white", linewidth=0.6,
        )  # fmt: skip
        starts = [start + part for start, part in zip(starts, parts, strict=True)]
    axes.set_yticks(range(len(results)), [setting_label(name) for name in results])
    axes.set(xlim=(0, 100), ylim=(len(results) - 0.4, -0.6), xlabel="share of a worker's time [%]")
    if ax is None:
        figure: Any = axes.figure
        figure.set_figheight(max(figure.get_figheight(), 1 + 0.22 * len(results)))  # room for every name
    axes.legend(loc="lower right", bbox_to_anchor=(1, 1), ncols=len(ACTIVITIES), frameon=False)
    return finish(axes, title)


def plot_staleness(
    results: Mapping[str, Sequence[StoredRun]],
    *,
    ax: Axes | None = None,
    title: str | None = None,
    styles: Mapping[str, Style] | None = None,
) -> Axes:
    """Draw a histogram of gradient staleness, for strategies that do not wait for all ranks.

    Args:
        results: name -> runs, whose gradients are counted together.
        ax: where to draw; by default on a new figure.
        title: above the axes.
        styles: name -> matplotlib's keywords with the `color` of the bars; by default derived from the names.

    Raises:
        PsgdsimError: none of the runs has stale gradients.
    """
    axes = new_axes(ax)
    histograms = {name: series.staleness_shares(runs) for name, runs in results.items()}
    histograms = {name: shares for name, shares in histograms.items() if shares}
    if not histograms:
        raise PsgdsimError("staleness: expected a run whose ranks do not wait for each other; got none")
    width = 0.8 / len(histograms)
    styles = styles or method_styles(histograms, [results[name][0] for name in histograms])
    for i, (name, shares) in enumerate(histograms.items()):
        places = [age + width * (i + 0.5) - 0.4 for age in shares]
        axes.bar(
            places, list(shares.values()), width, label=setting_label(name), color=styles[name]["color"],
            hatch=_PATTERNS[[*styles].index(name) % len(_PATTERNS)], edgecolor="white", linewidth=0,
        )  # fmt: skip
    axes.set(xlabel="staleness of a gradient [updates]", ylabel="share of the gradients [%]")
    if len(histograms) > 1:
        legend_below(axes, owns_figure=ax is None)
    return finish(axes, title)
