"""Start the run's local processes, collect their output, and ensure that none outlives the run.

`ssh.py` does the same elsewhere, for a file of hosts; `join_instructions` says how to start workers by hand.
"""

from __future__ import annotations

import asyncio
import math
import os
import socket
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Final

from psgdsim.base.errors import format_count, format_list
from psgdsim.base.system import signals
from psgdsim.base.system.children import AsyncProcess, spawn
from psgdsim.base.system.event_loop import MAX_PEERS_ON_WINDOWS
from psgdsim.base.system.limits import num_cores
from psgdsim.base.system.platforms import IS_LINUX, require_unix
from psgdsim.base.system.processes import child_environment
from psgdsim.real.launchers.forks import ForkClient, has_shared_server, share_fork_server
from psgdsim.real.net.tcp import format_address, is_unspecified
from psgdsim.real.net.token import TOKEN_VARIABLE

RANK_VARIABLE: Final = "PSGDSIM_RANK"
"""Names the environment variable with the rank that a process asks for; the relay has the number after the last."""

SITE_VARIABLE: Final = "PSGDSIM_SITE"
"""Names the environment variable with the site whose data a worker has."""

PORTS_VARIABLE: Final = "PSGDSIM_PORTS"
"""Names the environment variable with the ports that a process of a run on several machines may listen on."""

LAUNCHER_VARIABLE: Final = "PSGDSIM_LAUNCHER"
"""The environment variable that is set for ranks started by mpirun, srun or torchrun."""

RESTART_VARIABLE: Final = "PSGDSIM_RESTART"
"""The environment variable that lets `run` resume an unfinished run in place, as in a requeued job."""

JOIN_TIMEOUT: Final = 60.0
"""How long to wait for the next local process to join [s]."""

CUT_OFF: Final = 75
"""The exit code of a started rank that cannot reach the coordinator; `EX_TEMPFAIL` of sysexits.h."""

STOP_TIMEOUT: Final = 3.0
"""How long a process may take to exit after a stop request [s]."""

_MAX_LINE = 4096
_OUTPUT_TIMEOUT = 1.0


class Child:
    """A process that this process has started.

    Args:
        number: the child's rank; for the relay, the number after the last rank.
        name: the child's name in messages, such as `"rank 3"`.
        on_output: receives each line that the child prints.
        on_exit: called when the child has ended.
    """

    def __init__(self, number: int, name: str, process: AsyncProcess, on_output: OnOutput, on_exit: OnExit) -> None:
        self.number, self.name, self.pid = number, name, process.pid
        self._process, self._on_output = process, on_output
        self._last_line = ""
        self._watch = asyncio.create_task(self._watch_process(on_exit))

    @property
    def is_running(self) -> bool:
        """Whether the process is still running."""
        return self._process.returncode is None

    @property
    def fate(self) -> str:
        """A description of how the process has ended."""
        if self._process.reason:
            return self._process.reason
        code = self._process.returncode or 0
        if code >= 0:
            last = f": {self._last_line}" if self._last_line else ""
            return f"its process ended with exit code {code}{last}"
        return f"its process was killed by signal {-code} ({signals.signal_name(-code)})"

    @property
    def exit_code(self) -> int:
        """The exit code; negative if a signal has killed the process."""
        return self._process.returncode or 0

    async def _watch_process(self, on_exit: OnExit) -> None:
        output = asyncio.create_task(self._read_output())
        await self._process.wait()
        await asyncio.wait({output}, timeout=_OUTPUT_TIMEOUT)
        on_exit(self)
        await output

    async def _read_output(self) -> None:
        stream = self._process.stdout
        rest = b""
        while data := await stream.read(2**16):
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                self._write_line(line)
            if len(rest) > _MAX_LINE:
                self._write_line(rest)
                rest = b""
        if rest:
            self._write_line(rest)

    def _write_line(self, line: bytes) -> None:
        text = printable_text(line[:_MAX_LINE].decode(errors="replace").rstrip())
        self._last_line = text.strip() or self._last_line
        self._on_output(self, text)

    def send_signal(self, signum: int) -> None:
        """Send a signal to the process unless it has ended."""
        if self.is_running:
            self._process.send_signal(signum)

    async def wait(self) -> None:
        """Wait until the process has ended and all output is logged."""
        await asyncio.wait({self._watch})


OnOutput = Callable[[Child, str], None]
"""Takes a line that a process has printed."""

OnExit = Callable[[Child], None]


class Launcher:
    """Starts the processes of one run, each to end when this process does.

    Programs of this interpreter are forked from a fork server (see `forkserver`) on Linux, where forking is safe; all
    others are spawned.

    Args:
        token: passed on in the environment, never on the command line.
        on_output: receives each line that the processes print.
        on_exit: called with each process that has ended.
    """

    def __init__(self, token: str, on_output: OnOutput, on_exit: OnExit) -> None:
        self._token, self._on_output, self._on_exit = token, on_output, on_exit
        self._forks: ForkClient | None = None

    async def start(
        self, number: int, name: str, command: Sequence[str], variables: Mapping[str, str] | None = None
    ) -> Child:
        """Start a process; the next may be started when this returns.

        Args:
            number: the rank that the process will request.
            name: the process name for messages.
            command: the program and its arguments.
            variables: variables added to the inherited environment.

        Raises:
            PsgdsimError: the process could not be forked.
        """
        identity = {TOKEN_VARIABLE: self._token, RANK_VARIABLE: str(number), SITE_VARIABLE: ""}
        environment = child_environment({**(variables or {}), **identity})
        if _can_fork(command) and self._forks is None:
            with suppress(OSError):  # a sandbox may refuse the fork server's socket
                self._forks = ForkClient(child_environment())
        if _can_fork(command) and self._forks is not None:
            process = await self._forks.start(command[1:], environment)
        else:
            process = spawn(command, environment)
        return Child(number, name, process, self._on_output, self._on_exit)

    def close(self) -> None:
        """Release the fork server, after all processes have ended."""
        if self._forks is not None:
            self._forks.close()


def printable_text(text: str) -> str:
    """Replace the control characters in a process's output with spaces."""
    return "".join(letter if letter.isprintable() else " " for letter in text)


def check_system(num_ranks: int = 1) -> None:
    """Raise `ScenarioError` if this system cannot connect that many ranks."""
    if num_ranks > MAX_PEERS_ON_WINDOWS:
        require_unix(f"real mode with {num_ranks} ranks", f"at most {MAX_PEERS_ON_WINDOWS}")


def kept_template() -> AbstractContextManager[None]:
    """Share one fork server, and thus its imports, among all runs in the block.

    Environment variables that libraries read at import are then fixed for all of these runs.

    Example:
        >>> from psgdsim.real import launch
        >>> with launch.kept_template():
        ...     pass  # several runs in real mode
    """
    return share_fork_server(child_environment()) if IS_LINUX else nullcontext()


def ensure_fork_server() -> AbstractContextManager[None]:
    """Keep a fork server for all runs in the block, unless a caller already does."""
    return nullcontext() if has_shared_server(child_environment()) else kept_template()


def _can_fork(command: Sequence[str]) -> bool:
    is_plain = len(command) > 1 and command[0] == sys.executable and (command[1] == "-m" or command[1][:1] != "-")
    return is_plain and IS_LINUX


def join_timeout(num_ranks: int) -> float:
    """Return how long to wait for the next local rank [s]; without a fork server, all ranks import first."""
    return JOIN_TIMEOUT if IS_LINUX else JOIN_TIMEOUT * math.ceil(num_ranks / num_cores())


def requested_rank() -> int | None:
    """Return the rank that the environment tells this process to request, if any."""
    text = os.environ.get(RANK_VARIABLE, "")
    return int(text) if text.isdecimal() else None


async def stop(children: Iterable[Child], *, timeout: float = STOP_TIMEOUT, grace: float = STOP_TIMEOUT) -> None:
    """End processes: SIGTERM after `timeout`, SIGKILL after `grace` more [s]; returns when all have ended."""
    running = list(children)
    for signum in (None, signals.TERMINATE, signals.KILL):
        for child in running:
            if signum is not None:
                child.send_signal(signum)
        waits = [asyncio.create_task(child.wait()) for child in running if child.is_running]
        if waits:
            limit = {None: timeout, int(signals.TERMINATE): grace}.get(signum)
            _, pending = await asyncio.wait(waits, timeout=limit)
            for task in pending:
                task.cancel()
    for child in running:
        await child.wait()


def join_instructions(world_size: int, host: str, port: int, num_servers: int = 0, sites: Sequence[str] = ()) -> str:
    """Return instructions for joining; a wildcard address is replaced by this machine's name."""
    host = socket.gethostname() if is_unspecified(host) else host
    if sites:
        servers = f", and {format_count(num_servers, 'server')} without --site" if num_servers else ""
        command = f"psgdsim worker --connect {format_address(host, port)} --site NAME"
        return f"waiting for the sites {format_list(sites)}{servers}: {command}"
    as_client = f"psgdsim client --ip {host} --port {port}"
    who = f"{world_size} workers"
    if num_servers:
        who += f" and {format_count(num_servers, 'server')}, the last to join"
    return f"waiting for {who}: {as_client}, or psgdsim worker --connect {format_address(host, port)}"
