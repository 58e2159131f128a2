"""Make the labels of finished axes readable: none may be cut off, or run into its neighbour."""

from __future__ import annotations

import itertools
import textwrap
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.text import Text

_TICK_GAP: Final = 3
"""The least distance between the labels of two ticks [point]."""


def label_panels(panels: list[Axes], xlabel: str | None, ylabel: str | None, *, is_own_figure: bool) -> None:
    """Replace the axis labels that are given. The size of a caller's figure may still change, so it is not fitted."""
    for axes in panels:
        for axis, text in ((axes.xaxis, xlabel), (axes.yaxis, ylabel)):
            if text is not None and (axis.get_label_text() or axes is panels[0]):
                axis.set_label_text(text)
    if is_own_figure:
        _fit_labels(panels)


def _fit_labels(panels: list[Axes]) -> None:
    """Wrap the axis labels that are longer than their axes, and slant the tick labels that touch."""
    panels[0].figure.draw_without_rendering()  # type: ignore[union-attr]
    for axes in panels:
        _wrap(axes.xaxis.label, axes.xaxis.label.get_window_extent().width / axes.bbox.width)
        _wrap(axes.yaxis.label, axes.yaxis.label.get_window_extent().height / axes.bbox.height)
        if _ticks_touch(axes):
            for label in axes.get_xticklabels():
                label.set(rotation=35, horizontalalignment="right", rotation_mode="anchor")


def _wrap(label: Text, length: float) -> None:
    """Break a label into lines; `length` is its length relative to its axis."""
    if length > 1:
        lines = label.get_text().split("\n")
        width = max(1, int(0.85 * max(map(len, lines)) / length))
        label.set_text("\n".join(textwrap.fill(line, width, break_long_words=False) for line in lines))


def _ticks_touch(axes: Axes) -> bool:
    low, high = sorted(axes.get_xlim())
    shown = [label for label in axes.get_xticklabels() if label.get_text() and low <= label.get_position()[0] <= high]
    boxes = sorted((label.get_window_extent() for label in shown), key=lambda box: box.x0)
    gap = _TICK_GAP * axes.figure.dpi / 72
    return any(right.x0 - left.x1 < gap for left, right in itertools.pairwise(boxes))
