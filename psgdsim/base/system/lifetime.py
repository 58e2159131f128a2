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
from psgdsim.base.system.platforms import IS_LINUX
from psgdsim.base.system.processes import PARENT_VARIABLE

FINAL_SAVE_TIMEOUT: Final = 60
"""How long a terminating process may take to save its state [s]."""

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


@contextlib.asynccontextmanager
async def save_on_termination(
    save: Callable[[], None], on_notice: Callable[[], None] | None = None
) -> AsyncIterator[None]:
    """Call a function if a block is cut short: by an exception, by SIGTERM, or by the end of this process's parent.

    With `on_notice`, the first SIGTERM only calls `on_notice` in the event loop, and the block continues.
    """
    loop, has_notice = asyncio.get_running_loop(), False
    is_saving = is_ending = False

    @contextlib.contextmanager
    def saving() -> Iterator[None]:
        nonlocal is_saving
        is_saving = True
        try:
            yield
        finally:
            is_saving = False
            if is_ending:
                signals.exit_by_signal(signals.TERMINATE)

    def end(_signum: int) -> None:
        nonlocal is_ending, has_notice
        if on_notice is not None and not has_notice:
            has_notice = True
            loop.call_soon_threadsafe(on_notice)
            return
        is_ending = True
        stack.enter_context(signals.kill_after(FINAL_SAVE_TIMEOUT))  # a disk that hangs must not keep the process
        if not is_saving:
            with saving():
                save()

    with contextlib.ExitStack() as stack:
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            stack.enter_context(signals.route_interrupts(end, [signal.SIGTERM]))
            stack.callback(_set_parent_death_signal, signals.KILL)
            _set_parent_death_signal(signal.SIGTERM)
        try:
            yield
        except (Exception, asyncio.CancelledError):
            with saving():
                if has_notice:
                    stack.enter_context(signals.kill_after(FINAL_SAVE_TIMEOUT))
                await asyncio.to_thread(save)  # heartbeats continue meanwhile
            raise


def _set_parent_death_signal(signum: int) -> None:
    """Change the signal that this process gets when the parent exits, if such a signal is set."""
    if IS_LINUX:
        prctl, before = ctypes.CDLL(None).prctl, ctypes.c_int()
        prctl(_PR_GET_PDEATHSIG, ctypes.byref(before), 0, 0, 0)
        if before.value:
            prctl(_PR_SET_PDEATHSIG, signum, 0, 0, 0)
