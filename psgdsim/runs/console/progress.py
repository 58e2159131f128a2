"""A run's progress display: one updating line on a terminal, or occasional lines in a file."""

from __future__ import annotations

import contextlib
import math
import sys
import threading
import time as clock
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final, TextIO

if TYPE_CHECKING:
    from rich.live import Live

REFRESH_SECONDS: Final = 0.1

FIRST_SECONDS: Final = 1.0
"""The delay before the first line is written to a file; it doubles after each line [s]."""

LONGEST_SECONDS: Final = 600.0
"""The maximum interval between two lines [s]."""

MAX_TROUBLES: Final = 3
"""The maximum number of lost, silent or slow ranks to name; `psgdsim status` names all."""


class TerminalProgress:
    """Show a run's stage and progress on standard error.

    Use it as a context manager. On a terminal it updates one line, which disappears at the end. In a file or a pipe it
    appends lines at growing intervals.
    """

    def __init__(self) -> None:
        self._live: Live | None = None
        self._file: TextIO | None = None
        self._start = clock.monotonic()
        self._shown = -math.inf
        self._stage, self._since = "starting", self._start
        self._line = ""  # empty until this stage reports progress
        self._step = self._first_step = 0  # the latest step, and that when the stage began
        self._accuracy: float | None = None
        self._trouble: Mapping[str, str] = {}
        self._has_ended = threading.Event()
        self._thread = threading.Thread(target=self._tick, name="progress", daemon=True)

    def __enter__(self) -> TerminalProgress:
        if sys.stderr.isatty():
            from rich.console import Console
            from rich.live import Live

            self._live = Live(console=Console(stderr=True), transient=True, auto_refresh=False)
            self._live.start()
        elif _has_number(sys.stderr):
            self._file = sys.stderr
        if self._live or self._file:
            self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._has_ended.set()
        if self._thread.is_alive():
            self._thread.join(FIRST_SECONDS)
        if self._live is not None:
            self._live.stop()
            self._live = None

    def enter(self, stage: str) -> None:
        """Record the current stage, and show it on a terminal."""
        self._stage, self._since, self._line, self._trouble = stage, clock.monotonic(), "", {}
        self._first_step = self._step
        self._show()

    def __call__(self, time: float, step: int, last_step: float, loss: float | None, nbytes: int) -> None:
        """Show the run's progress; see `Progress` for the arguments."""
        now = clock.monotonic()
        if now - self._shown < REFRESH_SECONDS:
            return
        self._step, self._first_step = step, min(step, self._first_step)  # a restart goes back
        left = (now - self._since) * (last_step - step) / max(step - self._first_step, 1)
        self._line = progress_line(time, step, loss, nbytes, last_step=last_step, left=left, accuracy=self._accuracy)
        self._show()

    def note(self, state: Mapping[str, Any]) -> None:
        """Record the accuracy and the rank problems to show next to the progress."""
        self._accuracy, self._trouble = state["final"]["test_accuracy"], state.get("trouble", {})

    def _show(self) -> None:
        """Refresh the line on a terminal."""
        self._shown = now = clock.monotonic()
        if self._live is not None:
            from rich.text import Text

            line = "  ".join([self._line or f"{self._stage}  {now - self._since:.0f} s", *self._troubles()])
            self._live.update(Text(line, no_wrap=True, overflow="ellipsis"), refresh=True)

    def _troubles(self) -> list[str]:
        """Describe the ranks that are lost, silent or slow."""
        return [f"rank {rank} {what}" for rank, what in list(self._trouble.items())[:MAX_TROUBLES]]

    def _tick(self) -> None:
        """Periodically refresh the terminal or append a line to the file, even if the run reports nothing."""
        pause = FIRST_SECONDS
        while not self._has_ended.wait(pause):
            if self._live is not None:
                self._show()
                continue
            with contextlib.suppress(OSError, ValueError):  # the reader has gone
                parts = [f"{clock.monotonic() - self._start:.0f} s", self._line or self._stage, *self._troubles()]
                print("  ".join(parts), file=self._file, flush=True)
            pause = min(2 * pause, LONGEST_SECONDS)


def _has_number(stream: TextIO) -> bool:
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

    The arguments are those of `Progress`, the wall time `left` [s], and the last test accuracy.
    """
    steps = f"step {step}/{int(last_step)}" if math.isfinite(last_step) else f"step {step}"
    parts = [f"time {time:.3f} s", steps]
    if loss is not None:
        parts.append(f"loss {loss:.4f}")
    if accuracy is not None:
        parts.append(f"accuracy {accuracy:.4f}")
    parts.append(f"{nbytes / 1e6:.1f} MB sent")
    if math.isfinite(left):
        parts.append(f"{left:.0f} s left")
    return "  ".join(parts)
