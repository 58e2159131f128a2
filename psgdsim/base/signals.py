"""Handling of termination signals during a run, shared by simulated and real mode."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Callable, Iterator


@contextlib.contextmanager
def signals_to(interrupt: Callable[[int], None]) -> Iterator[None]:
    """Route Ctrl-C and similar signals to a function within the block, if this is the main thread.

    They are handlers of the process, not of an event loop: they also work while the run has a loop in another thread.
    """
    names = ("SIGINT", "SIGTERM", "SIGHUP")  # not every platform has SIGHUP
    previous = {signum: signal.getsignal(signum) for name in names if (signum := getattr(signal, name, None))}
    if previous.get(getattr(signal, "SIGHUP", None)) is signal.SIG_IGN:  # started with nohup
        del previous[signal.SIGHUP]
    try:
        for signum in previous:
            signal.signal(signum, lambda signum, _: interrupt(signum))
    except ValueError:  # only the main thread may set handlers; its own stay in place
        previous = {}
    try:
        yield
    finally:
        for signum, handler in previous.items():
            signal.signal(signum, handler)
