"""The timeline of a run without events: which workers train, and which work a restart has lost."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.units import time_unit
from psgdsim.report.plots.colours import COLOURS

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_STYLES: Final = {"training": COLOURS[0], "lost at a restart": COLOURS[3]}

MAX_ROWS: Final = 64
"""With more ranks, the gaps between single rows would look like outages."""

_Span = tuple[float, float, Sequence[int]]


def draw_presence(axes: Axes, summary: Mapping[str, Any], until: float | None) -> None:
    """Draw a bar for each time in which a worker trains, until a time [s] or the end of the run."""
    from matplotlib.patches import Patch

    end, size = until or summary["time_s"], summary["world_size"]
    unit, scale = time_unit(max(end, 1.0))
    training = list(_training_spans(summary))
    lost = [
        (max(start, restart["time"] - restart["lost_s"]), min(stop, restart["time"]), ranks)
        for restart in summary.get("restarts", ())
        for start, stop, ranks in training
        if start < restart["time"] and restart["time"] - restart["lost_s"] < stop
    ]
    for colour, spans in zip(_STYLES.values(), (training, lost), strict=True):
        for (first, num), times in _spans_by_rank_block(spans, size).items():
            bars = [(start / scale, (stop - start) / scale) for start, stop in times]
            axes.broken_barh(bars, (first - 0.42, num - 0.16), facecolors=colour, linewidth=0)
    handles = [Patch(color=colour, label=name) for name, colour in _STYLES.items()][: 1 + bool(lost)]
    axes.legend(handles=handles, loc="lower right", bbox_to_anchor=(1, 1), ncols=2, frameon=False)
    axes.set(xlim=(0, end / scale), ylim=(size - 0.5, -0.5), xlabel=f"time [{unit}]", ylabel="rank")
    axes.set_yticks(range(0, size, 1 + (size - 1) // 8))


def _spans_by_rank_block(spans: Sequence[_Span], size: int) -> dict[tuple[int, int], list[tuple[float, float]]]:
    """Return the times of each block of consecutive ranks [s], keyed by first rank and number of ranks."""
    if size <= MAX_ROWS:
        return {(rank, 1): [(start, stop) for start, stop, ranks in spans if rank in ranks] for rank in range(size)}
    blocks = defaultdict(list)
    for start, stop, ranks in spans:
        members = set(ranks)
        firsts = sorted(rank for rank in members if rank - 1 not in members)
        lasts = sorted(rank for rank in members if rank + 1 not in members)
        for first, last in zip(firsts, lasts, strict=True):
            blocks[first, last + 1 - first].append((start, stop))
    return blocks


def _training_spans(summary: Mapping[str, Any]) -> Iterator[_Span]:
    """Yield the start [s], end [s] and workers of each stretch of training."""
    if "membership" in summary:
        views = summary["membership"]["views"]
        stops = [view["time"] - view["recover_s"] - view["detect_s"] for view in views[1:]]
        for view, stop in zip(views, [*stops, summary["time_s"]], strict=False):
            yield view["time"], max(stop, view["time"]), view["members"]
        return
    starts = [0.0, *(restart["time"] + restart["wait_s"] for restart in summary["restarts"])]
    stops = [*(restart["time"] for restart in summary["restarts"]), summary["time_s"]]
    for start, stop in zip(starts, stops, strict=True):
        yield start, max(start, stop), range(summary["world_size"])
