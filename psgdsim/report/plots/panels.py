"""The figure around a plot: panels, and sizes for a paper."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from psgdsim.report.plots.legends import merge_legends
from psgdsim.report.plots.text import setting_label

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

    from psgdsim.report.compare.groups import LabelledRun
    from psgdsim.report.plots.kinds import PlotKind, PlotOptions

WIDTHS: Final = {"column": 3.25, "page": 6.75}
"""The widths of one and of two columns in ICML's style [inch]."""

_FONT_SIZE: Final = 8
_MAX_COLUMNS: Final = 3
_LINE_SCALE: Final = 0.65


def draw(
    kind: PlotKind,
    parts: Mapping[str, Sequence[LabelledRun]],
    request: PlotOptions,
    title: str | None,
    ax: Axes | None,
    size: str | None,
) -> Axes:
    """Draw a panel for each label's runs, and return the first panel; a single panel has the empty label."""
    import matplotlib as mpl
    import matplotlib.pyplot as plt

    if "" in parts and size is None:
        return kind.draw(parts[""], request, title, ax)
    # Created outside `rc_context`, which would undo the display settings that a notebook's first figure makes.
    figure = plt.figure(layout="constrained")
    with mpl.rc_context({"font.size": _FONT_SIZE, "legend.fontsize": _FONT_SIZE - 1} if size else {}):
        panels = _new_panels(figure, kind, len(parts), size)
        for axes, (label, runs) in zip(panels, parts.items(), strict=True):
            kind.draw(runs, request, setting_label(label) or title, axes)
            if size:
                _shrink_for_paper(axes)
        if title and "" not in parts:
            figure.suptitle(title)
        if kind.shares_y_axis and len(panels) > 1:
            _share_y_range(panels)
        merge_legends(figure)
    return panels[0]


def _new_panels(figure: Figure, kind: PlotKind, num: int, size: str | None) -> list[Axes]:
    rows = num if kind.is_stacked or size == "column" else math.ceil(num / _MAX_COLUMNS)
    columns = math.ceil(num / rows)
    width, height = (WIDTHS[size], 2.3) if size else (max(6.4, 4.2 * columns), 3.6)
    figure.set_size_inches(width, rows * height)
    return [figure.add_subplot(rows, columns, i + 1) for i in range(num)]


def _shrink_for_paper(axes: Axes) -> None:
    """Make lines and labels fit a small figure. Ticks are created on saving, so they get a fixed size."""
    axes.tick_params(labelsize=_FONT_SIZE - 1)
    legend = axes.get_legend()
    for line in (*axes.lines, *(legend.get_lines() if legend else ())):
        line.set(linewidth=_LINE_SCALE * line.get_linewidth(), markersize=_LINE_SCALE * line.get_markersize())
    for text in axes.texts:
        text.set_fontsize(_FONT_SIZE - 1)


def _share_y_range(panels: Sequence[Axes]) -> None:
    """Give the panels one y range."""
    limits = [limit for axes in panels for limit in axes.get_ylim()]
    for axes in panels:
        axes.set_ylim(min(limits), max(limits))
        is_repeated = axes.get_ylabel() == panels[0].get_ylabel()  # speed-ups may have different baselines
        if is_repeated and (place := axes.get_subplotspec()) and not place.is_first_col():
            axes.set_ylabel("")
