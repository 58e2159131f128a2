"""A run's progress display: one updating line on a terminal or in a notebook, or occasional lines in a file."""

from __future__ import annotations

import contextlib
import math
import sys
import threading
import time as clock
from collections.abc import Mapping
from typing import Any, Final, TextIO

from psgdsim.base.units import time_left_text
from psgdsim.runs.console.screens import LineDisplay, open_line_display

REFRESH_SECONDS: Final = 0.1

FIRST_INTERVAL: Final = 1.0
"""The delay before the first line is written to a file, doubled after each line [s]."""

MAX_INTERVAL: Final = 600.0
"""The maximum interval between two lines [s]."""

MAX_RANK_PROBLEMS: Final = 3
"""The maximum number of lost, silent or slow ranks to name; `psgdsim status` names all."""


class ProgressLine:
    """A context manager that shows the stage and the progress of a run, or a line about a sweep.

    On a terminal or in a notebook, one line is updated in place and disappears at the end. If standard error is a
    file or a pipe, lines are appended at growing intervals.
    """

    def __init__(self) -> None:
        self._screen: LineDisplay | None = None
        self._file: TextIO | None = None
        self._start = clock.monotonic()
        self._refreshed_at = -math.inf
        self._stage, self._stage_start = "starting", self._start
        self._line = ""  # empty until this stage reports progress
        self._has_clock = False  # whether the line on a screen begins with the time since the start
        self._time_left = math.inf  # the wall time to the end [s]
        self._accuracy: float | None = None
        self._rank_problems: Mapping[str, str] = {}
        self._has_ended = threading.Event()
        self._thread = threading.Thread(target=self._refresh_loop, name="progress", daemon=True)

    def __enter__(self) -> ProgressLine:
        self._screen = open_line_display()
        if self._screen is None and _has_fileno(sys.stderr):
            self._file = sys.stderr
        if self._screen or self._file:
            self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._has_ended.set()
        if self._thread.is_alive():
            self._thread.join(FIRST_INTERVAL)
        if self._screen is not None:
            self._screen.close()
            self._screen = None

    def show(self, line: str) -> None:
        """Show a progress line, for example a sweep's, until the next line is shown."""
        self._line = line
        self._has_clock = True
        # A notebook drops messages beyond 1,000 per second.
        if clock.monotonic() - self._refreshed_at >= REFRESH_SECONDS:
            self._refresh()

    def enter(self, stage: str) -> None:
        """Record the current stage, and show it on a terminal."""
        self._stage, self._stage_start, self._line, self._rank_problems = stage, clock.monotonic(), "", {}
        self._time_left = math.inf
        self._has_clock = False
        self._refresh()

    def __call__(self, time: float, step: int, last_step: float, loss: float | None, nbytes: int) -> None:
        """Show the run's progress; see `ProgressCallback` for the arguments."""
        if clock.monotonic() - self._refreshed_at < REFRESH_SECONDS:
            return
        self._line = progress_line(
            time, step, loss, nbytes, last_step=last_step, left=self._time_left, accuracy=self._accuracy
        )
        self._refresh()

    def note(self, state: Mapping[str, Any]) -> None:
        """Record the time left, the accuracy and the rank problems to show next to the progress."""
        self._time_left = state.get("left_s") or math.inf
        self._accuracy, self._rank_problems = state["final"]["test_accuracy"], state.get("trouble", {})

    def _refresh(self) -> None:
        """Refresh the line on a screen."""
        self._refreshed_at = now = clock.monotonic()
        if (screen := self._screen) is None:
            return
        parts = [self._line or f"{self._stage}  {now - self._stage_start:.0f} s", *self._describe_problems()]
        if self._has_clock:
            parts.insert(0, f"{now - self._start:.0f} s")
        screen.write("  ".join(parts))

    def _describe_problems(self) -> list[str]:
        """Describe the ranks that are lost, silent or slow."""
        return [f"rank {rank} {problem}" for rank, problem in list(self._rank_problems.items())[:MAX_RANK_PROBLEMS]]

    def _refresh_loop(self) -> None:
        """Periodically refresh the screen or append a line to the file, even if the run reports nothing."""
        pause = FIRST_INTERVAL
        while not self._has_ended.wait(pause):
            if self._screen is not None:
                self._refresh()
                continue
            with contextlib.suppress(OSError, ValueError):  # the reader has gone
                parts = [
                    f"{clock.monotonic() - self._start:.0f} s",
                    self._line or self._stage,
                    *self._describe_problems(),
                ]
                print("  ".join(parts), file=self._file, flush=True)
            pause = min(2 * pause, MAX_INTERVAL)


def _has_fileno(stream: TextIO) -> bool:
    """Whether a stream has a file descriptor, unlike an in-memory stream, which is read only at the end."""
    try:
        return stream.fileno() >= 0
    except (OSError, ValueError):
        return False


def progress_line(
    time: float,
    step: int,
    loss: float | None,
    nbytes: int,
    *,
    last_step: float = math.inf,
    left: float = math.inf,
    accuracy: float | None = None,
) -> str:
    """Format the progress line: run time, step, loss, accuracy, bytes and remaining wall time.

    Takes the same arguments as `ProgressCallback`, plus the wall time `left` [s], and the last test accuracy.
    """
    steps = f"step {step}/{int(last_step)}" if math.isfinite(last_step) else f"step {step}"
    parts = [f"time {time:.3f} s", steps]
    if loss is not None:
        parts.append(f"loss {loss:z.4f}")
    if accuracy is not None:
        parts.append(f"accuracy {accuracy:.4f}")
    parts.append(f"{nbytes / 1e6:.1f} MB sent" if nbytes < 1e12 else f"{nbytes / 1e12:,.1f} TB sent")
    if math.isfinite(left):
        parts.append(f"{time_left_text(left)} left")
    return "  ".join(parts)
