"""Anonymous network namespaces, which end with the run's processes after any kind of exit.

As a program, this module enters the namespace given by the first argument, and executes the remaining arguments as a
command.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.system import search_path
from psgdsim.base.system.platforms import IS_LINUX

NAMESPACE_VARIABLE: Final = "PSGDSIM_NAMESPACE"
"""Names the environment variable with the file of the namespace that a process is to live in."""

TUN: Final = Path("/dev/net/tun")

_CLONE_NEWNET = 0x40000000
_CURRENT_NAMESPACE = "/proc/thread-self/ns/net"


def _call_libc(function: str, *arguments: int) -> None:
    """Call the C library; `os` has these functions only from Python 3.12 on."""
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def enter(path: str) -> None:
    """Move this thread, and any threads it starts, into a namespace."""
    with Path(path).open("rb") as file:
        _call_libc("setns", file.fileno(), _CLONE_NEWNET)


@contextlib.contextmanager
def _restore_namespace() -> Iterator[None]:
    with Path(_CURRENT_NAMESPACE).open("rb") as home:
        _call_libc("setns", home.fileno(), _CLONE_NEWNET)  # check that the thread can return before it leaves
        try:
            yield
        finally:
            _call_libc("setns", home.fileno(), _CLONE_NEWNET)


class NetworkNamespace:
    """A new network namespace, isolated from the host's, and accessible to other processes at `path`."""

    def __init__(self) -> None:
        with _restore_namespace():
            _call_libc("unshare", _CLONE_NEWNET)
            self._file = os.open(_CURRENT_NAMESPACE, os.O_RDONLY)
        self.path = f"/proc/{os.getpid()}/fd/{self._file}"

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Enter the namespace for a block; sockets and devices created meanwhile stay in the namespace."""
        with _restore_namespace():
            enter(self.path)
            yield

    def set(self, name: str, value: int) -> None:
        """Set a network sysctl of the namespace, such as `ipv4/ip_forward`."""
        with self.entered():
            Path("/proc/sys/net", name).write_text(str(value), encoding="ascii")

    def run(self, program: str, commands: Iterable[str]) -> None:
        """Run `ip` or `tc` commands in the namespace.

        Raises:
            PsgdsimError: a command has failed.
        """
        text = "".join(f"{command}\n" for command in commands)
        with self.entered():
            ended = subprocess.run([program, "-batch", "-"], input=text, capture_output=True, text=True, check=False)  # noqa: S603
        if ended.returncode:
            raise PsgdsimError(f"real.emulate: {program} says: {' '.join(ended.stderr.split())}: use --emulate user")

    def close(self) -> None:
        """Release the namespace, which ends when the last process inside exits."""
        os.close(self._file)


def missing_requirement() -> str:
    """Return the first unmet requirement for creating namespaces and links; empty if there is none."""
    if not IS_LINUX:
        return "Linux (on Windows, WSL2)"
    if not (shutil.which("ip") and shutil.which("tc")):
        return "the programs ip and tc (iproute2)"
    try:
        with contextlib.closing(NetworkNamespace()) as namespace:
            namespace.set("ipv4/ip_forward", 1)
    except OSError as error:
        return f"root, to make network namespaces ({error.strerror})"
    return "" if os.access(TUN, os.W_OK) else f"the device {TUN}"


if __name__ == "__main__":
    enter(sys.argv[1])
    os.execve(sys.argv[2], sys.argv[2:], os.environ | search_path.child_variables())  # noqa: S606 - the caller's own command
