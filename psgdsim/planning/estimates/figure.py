"""The plot of an estimate: each method's utilisation over a bandwidth."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.estimates.bandwidth import TARGET_UTILISATION
from psgdsim.planning.estimates.rows import EstimateRow
from psgdsim.report.plots.colours import method_styles
from psgdsim.report.plots.curves import finish, new_axes
from psgdsim.report.plots.files import save_plot
from psgdsim.report.plots.text import escape_label, keys_in_words

if TYPE_CHECKING:
    from matplotlib.axes import Axes

FILES: Final = ("utilisation.svg", "utilisation.png")
MAX_TICKS: Final = 6


def save(title: str, rows: Sequence[EstimateRow], axis: PlanAxis, folder: Path) -> None:
    """Write the plot to a folder."""
    from matplotlib.figure import Figure

    axes = draw(title, rows, axis, Figure(figsize=(9, 4.5), layout="constrained").subplots())
    for name in FILES:
        save_plot(axes, folder / name)


def draw(title: str, rows: Sequence[EstimateRow], axis: PlanAxis, ax: Axes | None) -> Axes:
    """Draw a curve for each row; the legend follows the order of the curves."""
    axes = new_axes(ax)
    places = axis.numbers or range(len(axis.values))
    styles = method_styles(row.method for row in rows)
    for row in sorted(rows, key=lambda row: -sum(row.over.values())):
        is_too_large = row.fits is False
        label = f"{row.method} (out of memory)" if is_too_large else row.method
        shares = [100 * share for share in row.over.values()]
        axes.plot(places, shares, label=label, alpha=0.5 if is_too_large else 1, **styles[row.method])
    axes.axhline(
        100 * TARGET_UTILISATION,
        color="0.4",
        linewidth=0.8,
        linestyle=":",
        label=f"{100 * TARGET_UTILISATION:g} % utilisation",
    )
    axes.set(xscale="log" if axis.numbers else "linear", ylim=(0, 102))
    axes.set(xlabel=escape_label(keys_in_words(axis.key)), ylabel="utilisation: time spent computing [%]")
    stride = -(-len(places) // MAX_TICKS)
    labels = [*map(axis.dimension.format, axis.numbers)] if axis.dimension else [*map(escape_label, axis.values)]
    axes.set_xticks(places[::stride], labels[::stride], fontsize="small")
    axes.minorticks_off()
    axes.legend(frameon=False, loc="upper left", bbox_to_anchor=(1, 1), fontsize="small")
    return finish(axes, escape_label(title))
