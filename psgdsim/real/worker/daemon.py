"""A worker daemon that joins one run after another, each in a new process.

A new process picks up the currently installed code and plugins, and starts with all device memory free.
"""

from __future__ import annotations

import asyncio
import math
import sys
from typing import Any, Final

from psgdsim.base.system import event_loop
from psgdsim.base.system.children import AsyncProcess, spawn
from psgdsim.base.system.processes import child_environment, module_command
from psgdsim.base.system.signals import TERMINATE, route_interrupts
from psgdsim.real.worker import main
from psgdsim.real.worker.console import write_line
from psgdsim.real.worker.permissions import WorkerPermissions

MIN_BACKOFF: Final = 1.0
MAX_BACKOFF: Final = 30.0
"""The longest backoff before rejoining, after a run failed or had no free rank for this worker [s]."""


class _WorkerDaemon:
    """Run worker processes one after another until a signal arrives.

    The workers' output is printed, except for consecutive duplicate lines.
    """

    def __init__(self, permissions: WorkerPermissions) -> None:
        self._permissions = permissions
        self._last_line = ""
        self._signal: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def stop(self, signum: int) -> None:
        """End the current process and start no more."""
        if not self._signal.done():
            self._signal.set_result(signum)

    async def run(self, host: str, port: int) -> int:
        """Run workers until a signal arrives, and return the exit code."""
        pause = MIN_BACKOFF
        while not self._signal.done():
            code = await self._run_worker(host, port)
            pause = MIN_BACKOFF if code == 0 else min(2 * pause, MAX_BACKOFF)
            await asyncio.wait({self._signal}, timeout=pause)
        return 128 + self._signal.result()  # the shell's exit code for a signal

    async def _run_worker(self, host: str, port: int) -> int | None:
        limits = self._permissions.pinned_file, *self._permissions.allowed
        command = module_command("psgdsim.real.worker.daemon", host, port, *limits)
        process = spawn(command, child_environment(), is_detached=True)  # a Ctrl-C is for this process alone
        reading = asyncio.create_task(self._forward_output(process))
        futures: set[asyncio.Future[Any]] = {self._signal, reading}
        await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)
        if not reading.done():
            process.send_signal(TERMINATE)
        await reading
        return await process.wait()

    async def _forward_output(self, process: AsyncProcess) -> None:
        """Forward a process's output until the stream ends."""
        while True:
            try:
                data = await process.stdout.readline()
            except ValueError:  # the line exceeds the length limit
                continue
            line = data.decode(errors="replace")
            if not line:
                return
            if line != self._last_line:
                write_line(sys.stdout, line.rstrip("\r\n"))
            self._last_line = line


def run_daemon(host: str, port: int, permissions: WorkerPermissions) -> int:
    """Join every run whose coordinator listens at an address, until Ctrl-C or SIGTERM.

    Returns:
        The process's exit code.
    """

    async def run() -> int:
        loop = asyncio.get_running_loop()
        daemon = _WorkerDaemon(permissions)

        def interrupt(signum: int) -> None:
            loop.call_soon_threadsafe(daemon.stop, signum)

        with route_interrupts(interrupt):
            return await daemon.run(host, port)

    return event_loop.run(run())


def _run_one_worker(host: str, port: str, pinned_file: str, *allowed: str) -> int:
    permissions = WorkerPermissions(pinned_file, allowed)
    return main.main(host, int(port), permissions=permissions, timeout=math.inf, is_started_by_hand=True)


if __name__ == "__main__":
    sys.exit(_run_one_worker(*sys.argv[1:]))
