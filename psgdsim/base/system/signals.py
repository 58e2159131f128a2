"""Sending and handling signals.

Windows can only kill another process. There, a named event carries SIGTERM, and psutil suspends and resumes.
"""

from __future__ import annotations

import contextlib
import functools
import math
import os
import signal
import socket
import time
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from threading import Event, Thread, Timer, current_thread, main_thread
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

REPEAT_SECONDS: Final = 0.25
"""Signals within this time are one: timeout, Slurm and mpirun forward a signal that the whole group has got [s]."""

INTERRUPTS: Final = tuple(
    signum for signum in signal.Signals if signum.name in ("SIGINT", "SIGTERM", "SIGHUP", "SIGBREAK")
)
"""The signals that end a run. The last is Ctrl-Break on Windows, which has no SIGHUP."""

_HANG_UP: Final = getattr(signal, "SIGHUP", None)
_MAX_SIGNAL: Final = 64


@dataclass
class _InterruptState:
    """The state that nested blocks share, because a process has only one set of handlers.

    Attributes:
        is_watched: whether a block of `end_on_second_signal` is open.
        handled_at: the value of `time.monotonic` when a signal was last routed [s].
        deferred: the signal that `defer_interrupts` holds back, if any.
    """

    is_watched: bool = False
    handled_at: float = -math.inf
    deferred: list[int] = field(default_factory=list)


_state: Final = _InterruptState()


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


@contextlib.contextmanager
def call_after(seconds: int, function: Callable[[], None]) -> Iterator[None]:
    """Interrupt the main thread with a function if a block takes longer than `seconds`; Windows cannot."""

    def ring(_signum: int, _frame: object) -> None:
        signal.signal(signal.SIGALRM, before)  # the function may use `kill_after`
        function()

    before = signal.signal(signal.SIGALRM, ring)
    signal.alarm(seconds)
    try:
        yield
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, before)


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
def route_interrupts(interrupt: Callable[[int], None], signums: Collection[int] = INTERRUPTS) -> Iterator[None]:
    """Route Ctrl-C and similar signals to a function within the block, if this is the main thread.

    The handlers belong to the process, not to an event loop, and so also work while the run has a loop in another
    thread. After a second signal, the process ends as in `end_on_second_signal`.
    """

    def handle(signum: int, _frame: object) -> None:
        if time.monotonic() - _state.handled_at > REPEAT_SECONDS:
            _state.handled_at = time.monotonic()
            interrupt(signum)

    if not _is_main_thread():
        yield
        return
    listen_for_terminate()
    with end_on_second_signal(), contextlib.ExitStack() as handlers:
        for signum in signums:
            if signum != _HANG_UP or signal.getsignal(signum) is not signal.SIG_IGN:  # nohup stays in effect
                handlers.callback(signal.signal, signum, signal.signal(signum, handle))
        if _state.deferred:
            interrupt(_state.deferred.pop())
        yield


@contextlib.contextmanager
def defer_interrupts() -> Iterator[None]:
    """Hold back Ctrl-C and similar signals until the block ends, or until a `route_interrupts` within it begins."""

    def defer(signum: int) -> None:
        _state.deferred[:] = [signum]

    if not _is_main_thread():
        yield
        return
    try:
        with route_interrupts(defer):
            yield
    finally:
        if _state.deferred:
            pass_on(_state.deferred.pop())


def pass_on(signum: int) -> None:
    """Give a signal that an inner block has taken to the current handler, without counting it as a second one."""
    if callable(handler := signal.getsignal(signum)):
        _state.handled_at = -math.inf
        handler(signum, None)
    else:
        signal.raise_signal(signum)


@contextlib.contextmanager
def end_on_second_signal() -> Iterator[None]:
    """End this process and its children if the block has not ended `GRACE_SECONDS` after a second signal.

    Nested blocks count their signals together. Outside the main thread, this does nothing.
    """
    if _state.is_watched or not _is_main_thread():
        yield
        return
    _state.is_watched = True
    _state.handled_at = -math.inf
    try:
        with _SecondSignalWatch():
            yield
    finally:
        _state.is_watched = False


def _is_main_thread() -> bool:
    """Return whether this thread may set handlers."""
    return current_thread() is main_thread()


class _SecondSignalWatch:
    """The thread behind `end_on_second_signal`.

    Python runs no handler while the main thread is in native code. But it writes each signal's number to the wake-up
    socket at once, where another thread can count them.
    """

    def __init__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)
        self._has_ended = Event()
        self._thread = Thread(target=self._watch, name="signals", daemon=True)

    def __enter__(self) -> None:
        _reset_in_forks()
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
        interrupts = (signum for signum in received if signum in INTERRUPTS)
        next(interrupts, None)
        repeats_end = time.monotonic() + REPEAT_SECONDS
        second = next((signum for signum in interrupts if time.monotonic() > repeats_end), None)
        if second is not None and not self._has_ended.wait(GRACE_SECONDS):
            _exit_with_children(128 + second)


@functools.cache
def _reset_in_forks() -> None:
    """Keep a fork's signals from counting for this process; Ctrl-C reaches both."""

    def reset() -> None:
        signal.set_wakeup_fd(-1)
        _state.is_watched = False
        _state.deferred.clear()

    if not IS_WINDOWS:
        os.register_at_fork(after_in_child=reset)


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
