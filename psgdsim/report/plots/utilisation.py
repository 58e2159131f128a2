"""A plot of the link utilisation of a simulated run over time."""

from __future__ import annotations

from typing import TYPE_CHECKING

from psgdsim.base.errors import PsgdsimError
from psgdsim.report.plots.colours import COLOURS
from psgdsim.report.plots.curves import new_axes
from psgdsim.report.plots.text import escape_label, link_in_words
from psgdsim.report.series import link_utilisation
from psgdsim.report.units import axis_time_unit

if TYPE_CHECKING:
    from matplotlib.axes import Axes

    from psgdsim.runs.results import StoredRun

_HEIGHT = 0.84
_GREY = "0.45"


def plot_utilisation(
    result: StoredRun,
    *,
    num_links: int = 8,
    until: float | None = None,
    ax: Axes | None = None,
    title: str | None = None,
) -> Axes:
    """Draw how much the busiest links of a simulated run were used over time, and the mean of all others.

    Each link has a row as high as its capacity, with the mean over the run at the end; the time has the unit of
    `plot_timeline`, so that the two plots can be stacked.

    Args:
        result: the run.
        num_links: the number of links that get a separate row.
        until: the end of the plot [s]; by default the end of the run.
        ax: where to draw; by default on a new figure.
        title: above the axes.

    Raises:
        PsgdsimError: the run has no links, as in mode `real`, or took no time.
    """
    if not result.link_series["end"].max(initial=0.0):
        path, mode = result.folder / "link_series.csv", result.summary["mode"]
        raise PsgdsimError(f"{path}: nothing over time in it (mode {mode}); expected a run in mode sim that took time")
    edges, names, used = link_utilisation(result)
    mean = (edges[1:] - edges[:-1]) @ used / edges[-1]
    order = sorted(range(len(names)), key=lambda link: -round(float(mean[link]), 9))  # rounding must not order links
    rows = [(link_in_words(names[link]), used[:, link], float(mean[link]), COLOURS[0]) for link in order[:num_links]]
    if others := order[num_links:]:
        rows.append((f"mean of {len(others)} others", used[:, others].mean(1), float(mean[others].mean()), _GREY))
    end = edges[-1] if until is None else until
    unit, scale = axis_time_unit(end)
    axes = new_axes(ax)
    full = max(1.0, *(float(values.max()) for _, values, _, _ in rows))  # the model `ideal` goes beyond a capacity
    for i, (_, values, average, colour) in enumerate(rows):
        bottom = i + _HEIGHT / 2
        axes.axhspan(bottom - _HEIGHT / full, bottom, facecolor="0.94", linewidth=0, zorder=0)
        axes.stairs(bottom - _HEIGHT * values / full, edges / scale, baseline=bottom, fill=True, color=colour)
        axes.text(1.01, i, f"{average:.1%}", transform=axes.get_yaxis_transform(), va="center", fontsize=9)
    axes.text(1.01, 1.0, "mean", transform=axes.transAxes, va="bottom", fontsize=9, color=_GREY)
    axes.set_yticks(range(len(rows)), [escape_label(name) for name, _, _, _ in rows])
    axes.set_ylim(len(rows) - 0.5, -0.5)
    axes.set_xlim(0, end / scale)
    axes.set_xlabel(f"time [{unit}]")
    axes.set_ylabel("link utilisation (a full row is 100 %)")
    axes.set_title(title or "", loc="left", fontsize="medium")
    axes.spines[["top", "right", "left"]].set_visible(False)
    axes.tick_params(axis="y", length=0)
    return axes
