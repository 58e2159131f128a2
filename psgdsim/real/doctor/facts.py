"""What a machine says of itself. Nothing here starts a device."""

from __future__ import annotations

import os
import platform
import re
import signal
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import metadata
from pathlib import Path

import msgspec

from psgdsim._version import __version__
from psgdsim.data.files import search_folders
from psgdsim.data.mnist import FOLDERS
from psgdsim.errors import PsgdsimError

LOAD_SECONDS = 5.0
"""Data that is still being read after this time is there, and large [s]."""

_LIBRARIES = ("jax", "jaxlib", "numpy")
_GPU_FILE = re.compile(r"nvidia\d+")


class Facts(msgspec.Struct, tag=True):
    """What a machine says of itself.

    Attributes:
        machine: what it calls itself.
        identity: tells it apart from all others.
        versions: of psgdsim, Python and libraries, by name; those that are missing are not there.
        num_cores: processor cores that this process may use.
        num_gpus: NVIDIA GPUs.
        can_use_gpus: whether jax has what it needs for them.
        datasets: data sets whose files are there.
        caller: from which address ssh came, and empty if it did not.
        own_address: to which address it came.
    """

    machine: str
    identity: str
    versions: dict[str, str]
    num_cores: int
    num_gpus: int
    can_use_gpus: bool
    datasets: list[str]
    caller: str = ""
    own_address: str = ""


def look_around() -> Facts:
    """Return the facts of this machine."""
    caller, _, own_address, *_ = [*os.environ.get("SSH_CONNECTION", "").split(), "", "", ""]
    return Facts(
        machine=socket.gethostname(),
        identity=_identity(),
        versions={"psgdsim": __version__, "Python": platform.python_version(), **_installed()},
        num_cores=len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1,
        num_gpus=sum(_GPU_FILE.fullmatch(path.name) is not None for path in Path("/dev").glob("nvidia*")),
        can_use_gpus=any(name.startswith("jax-cuda") for name in _names()),
        datasets=[name for name in FOLDERS if _has_files(name)],
        caller=caller,
        own_address=own_address,
    )


def _identity() -> str:
    """Return what no other machine has; containers and network namespaces count as machines of their own."""
    with suppress(OSError):
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="utf-8").strip()
        return f"{boot} {Path('/proc/self/ns/net').readlink()}"
    return socket.gethostname()


def _names() -> list[str]:
    return [str(found.name).lower().replace("_", "-") for found in metadata.distributions() if found.name]


def _installed() -> dict[str, str]:
    found = {}
    for name in _LIBRARIES:
        with suppress(metadata.PackageNotFoundError):
            found[name] = metadata.version(name)
    return found


def _has_files(dataset: str) -> bool:
    return any(True for folder in search_folders(dataset, *FOLDERS[dataset]) for _ in folder.glob("*-images-idx3-*"))


def what_is_missing(text: str) -> str:
    """Return why a scenario cannot begin on this machine: a plugin, a data file; empty if it can."""
    from psgdsim import scenario

    try:
        resolved = scenario.loads(text)
        with _at_most(LOAD_SECONDS):
            resolved.data.build().load(resolved.seed)
    except PsgdsimError as error:
        return str(error)
    return ""


class _Enough(BaseException):
    """No `Exception`, which a reader would take for a damaged file."""


@contextmanager
def _at_most(seconds: float) -> Iterator[None]:
    """End a block of the main thread quietly; a thread that went on reading would spoil the measurements."""

    def interrupt(*_: object) -> None:
        raise _Enough

    signal.signal(signal.SIGALRM, interrupt)
    with suppress(_Enough):
        signal.setitimer(signal.ITIMER_REAL, seconds)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
