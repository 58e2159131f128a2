"""Make a process that the coordinator started exit when the coordinator does."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import signal
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Final

from psgdsim.base.lazy import psutil
from psgdsim.base.system import signals
from psgdsim.base.system.platforms import IS_LINUX, IS_WINDOWS
from psgdsim.base.system.processes import PARENT_VARIABLE

FINAL_SAVE_TIMEOUT: Final = 60
"""How long a terminating process may take to save its state [s]."""

STOP_WAIT: Final = 2
"""How long a process that has got SIGTERM waits for the coordinator to end the run in order [s]."""

_PR_SET_PDEATHSIG, _PR_GET_PDEATHSIG = 1, 2


def end_with_parent() -> bool:
    """Make this process exit with the parent, if the parent is a local coordinator or fork server.

    The coordinator handles Ctrl-C: the signal reaches all processes of the terminal, and the coordinator ends the
    others in order.

    Returns:
        Whether a local coordinator or its fork server started this process.
    """
    parent = os.environ.pop(PARENT_VARIABLE, None)
    if parent is None:
        return False
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    if IS_LINUX:
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signals.KILL, 0, 0, 0)
        if os.getppid() != int(parent):
            sys.exit(1)
    else:
        threading.Thread(target=_terminate_after_exit, args=[int(parent)], daemon=True).start()
    return True


def _terminate_after_exit(pid: int) -> None:
    with contextlib.suppress(psutil.NoSuchProcess):
        psutil.Process(pid).wait()
    signals.send(os.getpid(), signals.TERMINATE)


class _Termination:
    """How a process saves and ends after SIGTERM; see `save_on_termination`."""

    def __init__(self, save: Callable[[], None], on_notice: Callable[[], None] | None) -> None:
        self._save = save
        self._on_notice = on_notice
        self._loop = asyncio.get_running_loop()
        self._parent = os.getppid()
        self._timers = contextlib.ExitStack()
        self._is_saving = False
        self._is_ending = False
        self._has_signal = False

    def on_signal(self, _signum: int) -> None:
        """Handle SIGTERM."""
        is_first, self._has_signal = not self._has_signal, True
        if is_first and self._on_notice is not None:
            self._loop.call_soon_threadsafe(self._on_notice)
        elif not (is_first and self._may_be_stopped_in_order):
            self._end()
        elif self._is_saving:  # the coordinator's order has overtaken the signal
            self._limit_saving()
        else:
            self._timers.enter_context(signals.call_after(STOP_WAIT, self._end))

    @property
    def _may_be_stopped_in_order(self) -> bool:
        """Whether the coordinator may have got the same signal, as from `timeout` or `scancel`."""
        is_orphan = os.getppid() != self._parent
        return not (is_orphan or IS_WINDOWS)

    def _end(self) -> None:
        self._is_ending = True
        self._limit_saving()
        if not self._is_saving:
            with self._saving():
                self._save()

    async def save_after_error(self) -> None:
        """Save in a thread, so that heartbeats continue."""
        with self._saving():
            if self._has_signal:
                self._limit_saving()
            await asyncio.to_thread(self._save)

    def _limit_saving(self) -> None:
        """Stop waiting, and let no disk that hangs keep the process."""
        self._timers.close()
        self._timers.enter_context(signals.kill_after(FINAL_SAVE_TIMEOUT))

    @contextlib.contextmanager
    def _saving(self) -> Iterator[None]:
        self._is_saving = True
        try:
            yield
        finally:
            self._is_saving = False
            if self._is_ending:
                signals.exit_by_signal(signals.TERMINATE)

    def close(self) -> None:
        """Cancel the timers; a process that was told to end has only the time left to send its results."""
        self._timers.close()
        if self._has_signal and self._on_notice is None and not IS_WINDOWS:
            signal.alarm(FINAL_SAVE_TIMEOUT)


class _ReportingGuard:
    """The handler of `report_despite_termination`."""

    def __init__(self, is_reporting: Callable[[], bool]) -> None:
        self._is_reporting = is_reporting

    def __call__(self, _signum: int, _frame: object) -> None:
        if self._is_reporting():
            signal.alarm(FINAL_SAVE_TIMEOUT)
        else:
            signals.exit_by_signal(signals.TERMINATE)


def _may_handle_termination() -> bool:
    """Return whether this thread can handle SIGTERM without displacing a user's handler."""
    handler = signal.getsignal(signal.SIGTERM)
    is_ours = handler == signal.SIG_DFL or isinstance(handler, _ReportingGuard)
    return is_ours and threading.current_thread() is threading.main_thread()


@contextlib.contextmanager
def report_despite_termination(is_reporting: Callable[[], bool]) -> Iterator[None]:
    """Within a block, let SIGTERM leave a process that is reporting the time to finish.

    A signal to a whole job may reach a rank only after the coordinator has had it, and has asked for the results.
    """
    with contextlib.ExitStack() as stack:
        if _may_handle_termination() and not IS_WINDOWS:
            before = signal.signal(signal.SIGTERM, _ReportingGuard(is_reporting))
            stack.callback(signal.signal, signal.SIGTERM, before)
        yield


@contextlib.asynccontextmanager
async def save_on_termination(
    save: Callable[[], None] | None, on_notice: Callable[[], None] | None = None
) -> AsyncIterator[None]:
    """Call `save`, if any, if a block is cut short: by an exception, by SIGTERM, or by the end of the parent process.

    After the first SIGTERM, the block continues for `STOP_WAIT`. With `on_notice`, that signal only calls `on_notice`
    in the event loop.
    """
    termination = _Termination(save or (lambda: None), on_notice)
    with contextlib.ExitStack() as stack:
        stack.callback(termination.close)
        if _may_handle_termination():
            stack.enter_context(signals.route_interrupts(termination.on_signal, [signal.SIGTERM]))
            if save is not None:  # otherwise it may be killed, which ends even a frozen process
                stack.callback(_set_parent_death_signal, signals.KILL)
                _set_parent_death_signal(signal.SIGTERM)
        try:
            yield
        except (Exception, asyncio.CancelledError):
            if save is not None:
                await termination.save_after_error()
            raise


def _set_parent_death_signal(signum: int) -> None:
    """Change the signal that this process gets when the parent exits, if such a signal is set."""
    if IS_LINUX:
        prctl, before = ctypes.CDLL(None).prctl, ctypes.c_int()
        prctl(_PR_GET_PDEATHSIG, ctypes.byref(before), 0, 0, 0)
        if before.value:
            prctl(_PR_SET_PDEATHSIG, signum, 0, 0, 0)
