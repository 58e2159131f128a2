"""Log a run to a tracker: a finished run all at once, an active run incrementally."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from psgdsim.base.output.log import logger
from psgdsim.runs.results import load_run
from psgdsim.runs.tracking.points import last_complete_step, points
from psgdsim.runs.tracking.trackers import MetricPoint, read_run_info, start_tracker

POLL_INTERVAL: Final = 1.0
"""The polling interval [s]."""

MAX_POLL_SHARE: Final = 0.05
"""The maximum fraction of time spent polling: tables with millions of rows are read less often."""

MAX_POINTS: Final = 10_000
"""The maximum number of steps logged at once; more are subsampled, but evaluated steps are always kept."""


def follow(
    folder: Path, name: str, pause: Callable[[float], object] = time.sleep, *, is_in_sweep: bool = False
) -> None:
    """Log a run to a tracker until the run ends; `pause` sleeps [s], and returns true once the run has ended."""
    last, run, has_ended = -1, load_run(folder), False
    info = read_run_info(folder, is_in_sweep=is_in_sweep)._replace(metrics=list(run.summary.get("metrics", ())))
    tracker = start_tracker(name, info)
    logger.info(f"{name}: {tracker.place}")
    has_bytes = info.settings.get("trace") != "off"  # otherwise most ranks report their bytes only at the end
    while run.summary["status"] == "running" and not has_ended:
        began, end = time.monotonic(), last_complete_step(run)
        # Hold back the newest step until the next poll, so that a point is left to carry the totals.
        tracker.log(_subsample([point for point in points(run, has_bytes=has_bytes) if last < point["step"] < end]))
        last = max(last, end - 1)
        has_ended = bool(pause(max(POLL_INTERVAL, (time.monotonic() - began) / MAX_POLL_SHARE)))
        run = load_run(folder)
    rest = [point for point in points(run, has_bytes=has_bytes) if point["step"] > last]
    totals = {} if (nbytes := run.summary["bytes"]["total"]) is None else {"bytes": nbytes}
    totals |= {"samples": run.summary["samples"]} if "samples" in run.summary else {}
    if rest and "time_s" in rest[-1] and "train_loss" not in rest[-1]:  # an evaluation stays at its own time
        totals["time_s"] = run.summary["time_s"]
    tracker.log([*_subsample(rest[:-1]), *({**point, **totals} for point in rest[-1:])])
    tracker.finish(run.summary["status"])


def _subsample(series: Sequence[MetricPoint]) -> list[MetricPoint]:
    every = len(series) // MAX_POINTS + 1
    return [point for i, point in enumerate(series) if i % every == 0 or "train_loss" in point]
