"""Sending and handling signals.

Windows can only kill another process. There, a named event carries SIGTERM, and psutil suspends and resumes.
"""

from __future__ import annotations

import contextlib
import functools
import os
import signal
import socket
from collections.abc import Callable, Collection, Iterator
from threading import Event, Thread, Timer
from typing import Final

from psgdsim.base.lazy import psutil
from psgdsim.base.system import windows
from psgdsim.base.system.platforms import IS_WINDOWS

TERMINATE: Final = signal.SIGTERM
KILL: Final[int] = getattr(signal, "SIGKILL", 9)
SUSPEND: Final[int] = getattr(signal, "SIGSTOP", 19)
RESUME: Final[int] = getattr(signal, "SIGCONT", 18)

GRACE_SECONDS: Final = 3.0
"""How long a run may take to end after a second signal [s]."""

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
def listen_for_terminate() -> None:
    """Let SIGTERM from `send` reach this process's handler on Windows too."""

    def forward(event: int) -> None:
        while True:
            windows.await_event(event)
            if signal.getsignal(TERMINATE) == signal.SIG_DFL:
                exit_by_signal(TERMINATE)
            signal.raise_signal(TERMINATE)

    if IS_WINDOWS:
        with contextlib.suppress(OSError):
            Thread(target=forward, args=[windows.create_event(_event_name(os.getpid()))], daemon=True).start()


def exit_by_signal(signum: int) -> None:
    """End this process as a signal does that has no handler."""
    if IS_WINDOWS:
        os.kill(os.getpid(), -signum)
    if signum != KILL:
        signal.signal(signum, signal.SIG_DFL)
    signal.raise_signal(signum)


@contextlib.contextmanager
def kill_after(seconds: int) -> Iterator[None]:
    """End this process if a block takes longer than `seconds`."""
    with contextlib.ExitStack() as stack:
        if IS_WINDOWS:
            timer = Timer(seconds, exit_by_signal, [KILL])
            stack.callback(timer.cancel)
            timer.start()
        else:  # this also works while a library holds the interpreter
            stack.callback(signal.alarm, 0)
            signal.alarm(seconds)
        yield


def signed_exit_code(exit_code: int) -> int:
    """Return an exit code that is negative after a signal; Windows reports unsigned codes."""
    return exit_code - 2**32 if exit_code >= 2**32 - _MAX_SIGNAL else exit_code


def signal_name(signum: int) -> str:
    """Return the name of a signal.

    Example:
        >>> signal_name(9), signal_name(15), signal_name(40)
        ('SIGKILL', 'SIGTERM', 'signal 40')
    """
    names = {member.value: member.name for member in signal.Signals} | {KILL: "SIGKILL"}
    return names.get(signum, f"signal {signum}")


@contextlib.contextmanager
def route_interrupts(interrupt: Callable[[int], None]) -> Iterator[None]:
    """Route Ctrl-C and similar signals to a function within the block, if this is the main thread.

    The handlers belong to the process, not to an event loop, and so also work while the run has a loop in another
    thread. After a second signal, the process ends unless the block does.
    """
    listen_for_terminate()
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
        with _SecondSignalWatch(previous) if previous else contextlib.nullcontext():
            yield
    finally:
        for signum, handler in previous.items():
            signal.signal(signum, handler)


class _SecondSignalWatch:
    """Ends this process and its children if a block has not ended `GRACE_SECONDS` after a second signal.

    Python runs no handler while the main thread is in native code. But it writes each signal's number to the wake-up
    socket at once, where another thread can count them.
    """

    def __init__(self, signums: Collection[int]) -> None:
        self._signums = signums
        self._reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)
        self._has_ended = Event()
        self._thread = Thread(target=self._watch, name="signals", daemon=True)

    def __enter__(self) -> None:
        _stop_wakeups_in_forks()
        self._thread.start()
        self._previous_socket = signal.set_wakeup_fd(self._writer.fileno(), warn_on_full_buffer=False)

    def __exit__(self, *_: object) -> None:
        signal.set_wakeup_fd(self._previous_socket)
        self._has_ended.set()
        with self._reader, self._writer:
            self._writer.shutdown(socket.SHUT_WR)  # closing is not enough if a fork has the socket too
            self._thread.join()

    def _watch(self) -> None:
        received = (byte[0] for byte in iter(functools.partial(self._reader.recv, 1), b""))
        interrupts = (signum for signum in received if signum in self._signums)
        next(interrupts, None)
        second = next(interrupts, None)
        if second is not None and not self._has_ended.wait(GRACE_SECONDS):
            _exit_with_children(128 + second)


@functools.cache
def _stop_wakeups_in_forks() -> None:
    """Keep a fork's signals from counting for this process; Ctrl-C reaches both."""
    if not IS_WINDOWS:
        os.register_at_fork(after_in_child=lambda: signal.set_wakeup_fd(-1))


def _exit_with_children(exit_code: int) -> None:
    try:
        for child in psutil.Process().children(recursive=True):
            with contextlib.suppress(psutil.Error):  # it has ended
                child.kill()
    finally:
        os._exit(exit_code)


class _TimeLimitReached(BaseException):
    """Not an `Exception`, because the block may catch that."""


@contextlib.contextmanager
def time_limit(seconds: float) -> Iterator[None]:
    """On Unix, leave a block in the main thread silently after `seconds`."""

    def interrupt(*_: object) -> None:
        raise _TimeLimitReached

    signal.signal(signal.SIGALRM, interrupt)
    with contextlib.suppress(_TimeLimitReached):
        signal.setitimer(signal.ITIMER_REAL, seconds)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
