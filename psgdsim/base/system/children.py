"""Child processes for an event loop. asyncio's own do not work in the loop that real mode needs on Windows."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from threading import Thread
from typing import Any, Final

from psgdsim.base.system import processes, signals

MAX_LINE_NBYTES: Final = 2**20

_READ_NBYTES: Final = 2**16


class AsyncProcess:
    """A spawned, forked or remote process, with the needed part of the interface of an `asyncio` process.

    Attributes:
        returncode: the exit code once the process has ended; negative after a signal.
        reason: why the process has ended, if more is known than the exit code.
    """

    def __init__(self, pid: int, stdout: asyncio.StreamReader, send_signal: Callable[[int], None]) -> None:
        self.pid = pid
        self.stdout = stdout
        self.send_signal = send_signal
        self.returncode: int | None = None
        self.reason = ""
        self._has_ended = asyncio.Event()

    def end(self, exit_code: int, reason: str = "") -> None:
        """Record that the process has exited."""
        self.returncode = exit_code
        self.reason = reason
        self._has_ended.set()

    async def wait(self) -> int | None:
        """Wait until the process has exited, and return its exit code."""
        await self._has_ended.wait()
        return self.returncode


def spawn(command: Sequence[str], environment: Mapping[str, str], *, is_detached: bool = False) -> AsyncProcess:
    """Start a process without input, whose output and errors share one stream (see `processes.start`)."""
    loop = asyncio.get_running_loop()
    streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    popen = processes.start(command, env=environment, is_detached=is_detached, bufsize=0, **streams)
    process = AsyncProcess(popen.pid, asyncio.StreamReader(MAX_LINE_NBYTES), partial(processes.send_signal, popen))

    def in_loop(function: Callable[..., None], *arguments: object) -> None:
        with contextlib.suppress(RuntimeError):  # the loop has ended
            loop.call_soon_threadsafe(function, *arguments)

    def read() -> None:
        assert popen.stdout is not None
        with popen.stdout as output:
            while data := output.read(_READ_NBYTES):
                in_loop(process.stdout.feed_data, data)
        in_loop(process.stdout.feed_eof)

    def wait() -> None:
        in_loop(process.end, signals.signed_exit_code(popen.wait()))

    for watch in (read, wait):
        Thread(target=watch, daemon=True).start()
    return process
