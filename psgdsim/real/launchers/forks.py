"""The client side of `forkserver`: the coordinator's handles to forked processes."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.system import affinity, search_path, signals
from psgdsim.base.system.children import AsyncProcess
from psgdsim.base.system.processes import start_module
from psgdsim.real.launchers import forkserver

MAX_REPLY_NBYTES: Final = 2**12


_shared_server: ForkServerHandle | None = None


class ForkServerHandle:
    """A handle to a running fork server.

    Attributes:
        channel: the socket to the server.
        process: the process.
        in_use: locked while the server serves a run.
    """

    def __init__(self, environment: Mapping[str, str]) -> None:
        self.environment, self.folder = dict(environment), Path.cwd()
        self._cores = affinity.allowed_cores()
        self.in_use = threading.Lock()
        self.channel, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.channel.setblocking(False)
        with child_end:
            self.process = start_module(
                forkserver.__name__,
                child_end.fileno(),
                stdin=subprocess.DEVNULL,
                stdout=2,
                pass_fds=[child_end.fileno()],
                env=self.environment,
            )

    def try_reserve(self, environment: Mapping[str, str]) -> bool:
        """Reserve the server, unless it has ended, is in use, or has other modules or cores than the run."""
        changes = _environment_diff(self.environment, environment)  # jax and Python have read theirs already
        has_changed = any(name.startswith(("PYTHONPATH", search_path.PATH_ENV_VAR, "JAX_")) for name in changes)
        is_fit = self.folder == Path.cwd() and self._cores == affinity.allowed_cores() and not has_changed
        return is_fit and self.process.poll() is None and self.in_use.acquire(blocking=False)

    def end(self) -> None:
        """Kill the server, and thus all forked processes."""
        self.channel.close()
        self.process.kill()
        self.process.wait()


class ForkClient:
    """The forked processes of one run, from a private or the shared fork server.

    Args:
        environment: the fork server's environment, if the run starts a private server.
    """

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._server = (
            _shared_server
            if _shared_server is not None and _shared_server.try_reserve(environment)
            else ForkServerHandle(environment)
        )
        self._running: dict[int, AsyncProcess] = {}
        self._output = asyncio.StreamReader()
        self._pending_fork: asyncio.Future[AsyncProcess] | None = None
        self._is_lost = False
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._server.channel, self._receive)

    async def start(self, arguments: Sequence[str], environment: Mapping[str, str]) -> AsyncProcess:
        """Fork a process; the next may be asked for when this returns.

        Args:
            arguments: the interpreter arguments of the new process.
            environment: the environment of the new process.

        Raises:
            PsgdsimError: the process could not be started.
        """
        self._pending_fork, self._output = self._loop.create_future(), asyncio.StreamReader()
        request = forkserver.ForkRequest(list(arguments), _environment_diff(self._server.environment, environment))
        output, child_end = os.pipe()
        try:
            protocol = asyncio.StreamReaderProtocol(self._output)
            await self._loop.connect_read_pipe(lambda: protocol, os.fdopen(output, "rb", buffering=0))
            self._send_request(request, child_end)
        finally:
            os.close(child_end)
        if self._is_lost:
            self._lose_server()
        return await self._pending_fork

    def close(self) -> None:
        """Release a shared fork server that is fit for another run; otherwise end the server."""
        self._loop.remove_reader(self._server.channel)
        fork = self._pending_fork
        is_clean = not self._running and (fork is None or (fork.done() and not fork.cancelled()))
        if self._server is _shared_server and is_clean:
            self._server.in_use.release()
        else:
            self._server.end()

    def _send_request(self, request: forkserver.ForkRequest | forkserver.SignalChild, *files: int) -> None:
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):  # it is gone; `_receive` sees that too
            socket.send_fds(self._server.channel, [msgspec.msgpack.encode(request)], files)

    def _receive(self) -> None:
        try:
            message = self._server.channel.recv(MAX_REPLY_NBYTES)
        except BlockingIOError:
            return
        except ConnectionResetError:
            message = b""
        if not message:
            self._lose_server()
            return
        reply = msgspec.msgpack.decode(message, type=forkserver.Reply)
        if isinstance(reply, forkserver.ChildEnded):
            if reply.pid in self._running:
                self._running.pop(reply.pid).end(reply.exit_code)
            else:  # killed before it could say that it had begun
                self._fail_pending_fork(f"it ended with exit code {reply.exit_code}")
        elif isinstance(reply, forkserver.ForkFailed):
            self._fail_pending_fork(reply.reason)
        elif self._pending_fork is not None and not self._pending_fork.done():
            fork = AsyncProcess(
                reply.pid, self._output, lambda signum: self._send_request(forkserver.SignalChild(reply.pid, signum))
            )
            self._running[reply.pid] = fork
            self._pending_fork.set_result(fork)

    def _fail_pending_fork(self, reason: str) -> None:
        if self._pending_fork is not None and not self._pending_fork.done():
            self._pending_fork.set_exception(PsgdsimError(f"a process could not be started: {reason}"))

    def _lose_server(self) -> None:
        """Record that the fork server is gone, which also ends all forked processes."""
        self._is_lost = True
        self._loop.remove_reader(self._server.channel)
        self._fail_pending_fork("the process that it was to be a copy of has ended")
        for fork in self._running.values():
            fork.end(-signals.KILL)
        self._running.clear()


def _environment_diff(base: Mapping[str, str], environment: Mapping[str, str]) -> dict[str, str | None]:
    changes: dict[str, str | None] = {name: None for name in base if name not in environment}
    return changes | {name: value for name, value in environment.items() if base.get(name) != value}


@contextlib.contextmanager
def share_fork_server(environment: Mapping[str, str]) -> Iterator[None]:
    """Keep one fork server for all runs in the block, instead of one per run."""
    global _shared_server  # noqa: PLW0603 - one shared server per process
    before = _shared_server
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # the runs then start their processes anew
            _shared_server = ForkServerHandle(environment)
            stack.callback(_shared_server.end)
        try:
            yield
        finally:
            _shared_server = before


def has_shared_server(environment: Mapping[str, str]) -> bool:
    """Whether a shared fork server is available for the next run."""
    if _shared_server is None or not _shared_server.try_reserve(environment):
        return False
    _shared_server.in_use.release()
    return True
