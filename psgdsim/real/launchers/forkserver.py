"""The fork server: a process that imports everything a run needs once, and forks on each request.

Imports take longer than everything else in a short run, and so are done once for all ranks of this machine. jax is
imported but not initialized: the first device lookup starts threads, and threads do not survive a fork.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import os
import runpy
import select
import signal
import socket
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from psgdsim.base.system import lifetime, signals
from psgdsim.base.system.processes import PARENT_VARIABLE
from psgdsim.real.launchers import devices, namespaces

MAX_REQUEST_NBYTES: Final = 2**18

PRELOADED_MODULES: Final = (
    "psgdsim.cli",
    "psgdsim.real.worker.relay",
    "psgdsim.real.worker.main",
    "psgdsim.scenario.experiment",
    "psgdsim.core.task",
    "jax",
    "jaxlib.mlir.dialects.mhlo",
    "jaxlib.mlir.dialects.builtin",
    "optax",
    "scipy.linalg",  # its BLAS must count the cores before a rank is pinned, or it rounds unlike a simulation
    "ruamel.yaml",
)
"""The modules imported before any fork; a failed import is left to raise in the process that needs the module."""


class ForkRequest(msgspec.Struct, tag=True):
    """A request for a process; the attached file descriptor becomes standard output and error.

    Attributes:
        arguments: the interpreter's arguments, `-m MODULE ...` or `FILE ...`.
        environment: the differences from the fork server's environment; None removes a variable.
    """

    arguments: list[str]
    environment: dict[str, str | None]


class SignalChild(msgspec.Struct, tag=True):
    """A request to signal a process, if still running."""

    pid: int
    signum: int


class ChildStarted(msgspec.Struct, tag=True):
    """A forked process reports that it has started."""

    pid: int


class ChildEnded(msgspec.Struct, tag=True):
    """The fork server reports that a process has ended; the exit code is negative after a signal."""

    pid: int
    exit_code: int


class ForkFailed(msgspec.Struct, tag=True):
    """The fork server's report of a failed fork."""

    reason: str


Reply = ChildStarted | ChildEnded | ForkFailed


class ForkServer:
    """The fork server's request loop, which forks one process at a time.

    Args:
        channel: a socket to the client, preserving message boundaries.
    """

    def __init__(self, channel: socket.socket) -> None:
        self._channel, self._pid = channel, os.getpid()
        self._running: set[int] = set()
        self._wakeup_reader, self._wakeup_writer = socket.socketpair()

    def serve(self) -> list[str]:
        """Fork a process for each request and report process exits; exit when the client disconnects.

        Returns:
            In a forked process only: the interpreter arguments to run.
        """
        for end in (self._wakeup_reader, self._wakeup_writer):
            end.setblocking(False)
        signal.set_wakeup_fd(self._wakeup_writer.fileno())
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.signal(signal.SIGTERM, signal.SIG_IGN)  # if the whole group gets it, the ranks must live to report
        while True:
            ready, _, _ = select.select([self._channel, self._wakeup_reader], [], [])
            if self._wakeup_reader in ready:
                self._wakeup_reader.recv(2**12)
                self._reap()
            if self._channel in ready:
                message, files, _, _ = socket.recv_fds(self._channel, MAX_REQUEST_NBYTES, 1)
                if not message:
                    os._exit(0)
                request = msgspec.msgpack.decode(message, type=ForkRequest | SignalChild)
                if isinstance(request, SignalChild):
                    self._send_signal(request)
                elif self._fork(files[0]):
                    self._set_up_child(request, files[0])
                    return request.arguments

    def _reply(self, reply: ChildStarted | ChildEnded | ForkFailed) -> None:
        self._channel.send(msgspec.msgpack.encode(reply))

    def _reap(self) -> None:
        for pid in list(self._running):
            ended, status = os.waitpid(pid, os.WNOHANG)
            if ended:
                self._running.remove(pid)
                self._reply(ChildEnded(pid, os.waitstatus_to_exitcode(status)))

    def _send_signal(self, request: SignalChild) -> None:
        if request.pid in self._running:  # not reaped yet: the number is still this process's
            signals.send(request.pid, request.signum)

    def _fork(self, output: int) -> bool:
        """Fork; return whether this is the new process."""
        try:
            pid = os.fork()
        except OSError as error:
            self._reply(ForkFailed(str(error)))
            pid = -1
        if pid == 0:
            return True
        os.close(output)
        if pid > 0:
            self._running.add(pid)
        return False

    def _set_up_child(self, request: ForkRequest, output: int) -> None:
        """Set up the new process as requested, and release the fork server's resources."""
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        self._wakeup_reader.close()
        self._wakeup_writer.close()
        for stream in (1, 2):
            os.dup2(output, stream)
        os.close(output)
        devices.apply(request.environment)
        os.environ[PARENT_VARIABLE] = str(self._pid)
        # The new process sends this itself, so that its id arrives before anything else about it.
        self._reply(ChildStarted(os.getpid()))
        self._channel.close()
        if namespace := os.environ.pop(namespaces.NAMESPACE_VARIABLE, ""):
            namespaces.enter(namespace)


def run(arguments: Sequence[str]) -> None:
    """Run `-m MODULE ...` or `FILE ...` as the Python interpreter would."""
    if arguments[0] == "-m":
        sys.argv = list(arguments[1:])
        runpy.run_module(arguments[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv = list(arguments)
        sys.path[0] = str(Path(arguments[0]).resolve().parent)
        runpy.run_path(arguments[0], run_name="__main__")


def main() -> None:
    """Run the fork server; the only argument is the channel's file descriptor."""
    lifetime.end_with_parent()
    channel = socket.socket(fileno=int(sys.argv[1]))
    gc.disable()  # importing makes many objects, and no garbage
    for module in PRELOADED_MODULES:
        with contextlib.suppress(Exception):
            importlib.import_module(module)
    gc.freeze()  # keep the collector from scanning or writing to pages shared between forks
    gc.enable()
    run(ForkServer(channel).serve())


if __name__ == "__main__":
    main()
