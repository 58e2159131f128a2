"""Sending and handling signals.

Windows can only kill another process. There, a named event carries SIGTERM, and psutil suspends and resumes.
"""

from __future__ import annotations

import contextlib
import functools
import os
import signal
from collections.abc import Callable, Iterator
from threading import Thread, Timer
from typing import Final

from psgdsim.base.lazy import psutil
from psgdsim.base.system import windows
from psgdsim.base.system.platforms import IS_WINDOWS

TERMINATE: Final = signal.SIGTERM
KILL: Final[int] = getattr(signal, "SIGKILL", 9)
SUSPEND: Final[int] = getattr(signal, "SIGSTOP", 19)
RESUME: Final[int] = getattr(signal, "SIGCONT", 18)

_MAX_SIGNAL: Final = 64


def send(pid: int, signum: int) -> None:
    """Send a process a signal, or raise `OSError`; on Windows, one of the four above."""
    if not IS_WINDOWS:
        os.kill(pid, signum)
    elif signum in (SUSPEND, RESUME):
        _set_suspended(pid, is_suspended=signum == SUSPEND)
    elif signum != TERMINATE or not windows.set_event(_event_name(pid)):
        os.kill(pid, -signum)  # the number becomes the exit code


def _set_suspended(pid: int, *, is_suspended: bool) -> None:
    with contextlib.suppress(psutil.Error):  # it has ended
        if is_suspended:
            psutil.Process(pid).suspend()
        else:
            psutil.Process(pid).resume()


def _event_name(pid: int) -> str:
    return f"Global\\psgdsim-terminate-{pid}"


@functools.cache
def listen() -> None:
    """Let SIGTERM from `send` reach this process's handler on Windows too."""

    def forward(event: int) -> None:
        while True:
            windows.await_event(event)
            if signal.getsignal(TERMINATE) == signal.SIG_DFL:
                die_of(TERMINATE)
            signal.raise_signal(TERMINATE)

    if IS_WINDOWS:
        with contextlib.suppress(OSError):
            Thread(target=forward, args=[windows.create_event(_event_name(os.getpid()))], daemon=True).start()


def die_of(signum: int) -> None:
    """End this process as a signal does that has no handler."""
    if IS_WINDOWS:
        os.kill(os.getpid(), -signum)
    if signum != KILL:
        signal.signal(signum, signal.SIG_DFL)
    signal.raise_signal(signum)


@contextlib.contextmanager
def deadline(seconds: int) -> Iterator[None]:
    """End this process if a block takes longer than `seconds`."""
    with contextlib.ExitStack() as stack:
        if IS_WINDOWS:
            timer = Timer(seconds, die_of, [KILL])
            stack.callback(timer.cancel)
            timer.start()
        else:  # this also works while a library holds the interpreter
            stack.callback(signal.alarm, 0)
            signal.alarm(seconds)
        yield


def signed(exit_code: int) -> int:
    """Return an exit code that is negative after a signal; Windows reports it without a sign."""
    return exit_code - 2**32 if exit_code >= 2**32 - _MAX_SIGNAL else exit_code


def name_of(signum: int) -> str:
    """Return the name of a signal.

    Example:
        >>> name_of(9), name_of(15), name_of(40)
        ('SIGKILL', 'SIGTERM', 'signal 40')
    """
    names = {each.value: each.name for each in signal.Signals} | {KILL: "SIGKILL"}
    return names.get(signum, f"signal {signum}")


@contextlib.contextmanager
def signals_to(interrupt: Callable[[int], None]) -> Iterator[None]:
    """Route Ctrl-C and similar signals to a function within the block, if this is the main thread.

    They are handlers of the process, not of an event loop: they also work while the run has a loop in another thread.
    """
    listen()
    names = ("SIGINT", "SIGTERM", "SIGHUP", "SIGBREAK")  # the last is Ctrl-Break on Windows, which has no SIGHUP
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


class _Enough(BaseException):
    """Not an `Exception`, because the block may catch that."""


@contextlib.contextmanager
def at_most(seconds: float) -> Iterator[None]:
    """On Unix, leave a block in the main thread silently after `seconds`."""

    def interrupt(*_: object) -> None:
        raise _Enough

    signal.signal(signal.SIGALRM, interrupt)
    with contextlib.suppress(_Enough):
        signal.setitimer(signal.ITIMER_REAL, seconds)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
