"""The files and environment variables that the user's code reads, which no hash of the code covers."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import math
import mmap
import os
import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from types import FrameType, FunctionType
from typing import Any, Final

from psgdsim.base.user_code.functions import code_names, nested_code
from psgdsim.base.user_code.sources import is_library, top_level_name

MAX_FILES: Final = 32
"""Further files are samples of a data set."""

MAX_HASHED_NBYTES: Final = 2**24
"""A larger file counts by its first bytes and its size."""

_UNRELATED_VARIABLES: Final = re.compile(r"^(CUDA|JAX|OMP|PSGDSIM|SLURM|XLA)_|KEY|PASS|SECRET|TOKEN")
"""Variables that differ between the processes of one run, and secrets, of which not even a hash is stored."""

_UNRELATED_FILES: Final = re.compile(r"\.pyc?$|-packages[/\\]|^/(dev|proc|sys)/")

_MAX_PATH_NBYTES: Final = 4096

_recordings: Final[list[OpenedFiles]] = []


def environment_digests(functions: Sequence[FunctionType]) -> dict[str, str]:
    """Return a short hash of each environment variable that the functions name, whether or not it is set.

    A name may be passed to a helper that reads it. One that ends in `_`, such as `EXP_`, stands for all that begin so.
    """
    readers = [function for function in functions if {"environ", "getenv"} & {*code_names(function.__code__)}]
    if not readers:
        return {}
    names = {text for function in functions for text in _identifiers(function)}
    if any("upper" in code_names(function.__code__) for function in readers):
        names = {name.upper() for name in names}
    related = sorted(name for name in names if name.isupper() and not _UNRELATED_VARIABLES.search(name))
    return dict(map(_variable_digest, related))


def _identifiers(function: FunctionType) -> list[str]:
    constants = (constant for code in nested_code(function.__code__) for constant in code.co_consts)
    return [text for text in constants if isinstance(text, str) and text.isidentifier()]


def _variable_digest(name: str) -> tuple[str, str]:
    if not name.endswith("_"):
        return f"${name}", _short_hash(ascii(os.environ.get(name)).encode())
    matching = [key for key in sorted(os.environ) if key.startswith(name) and not _UNRELATED_VARIABLES.search(key)]
    return f"${name}*", _short_hash(ascii([(key, os.environ[key]) for key in matching]).encode())


class OpenedFiles:
    """The first `MAX_FILES` files that the user's code has opened to read, in this process or in its forks."""

    def __init__(self) -> None:
        self._lines = mmap.mmap(-1, MAX_FILES * _MAX_PATH_NBYTES + 1)  # forks share it

    @property
    def paths(self) -> list[str]:
        """The paths, as the code has written them."""
        return [os.fsdecode(line) for line in self._lines[: self._end].splitlines()]

    @property
    def _end(self) -> int:
        return self._lines.find(b"\0", 0)

    def wants(self, path: str) -> bool:
        """Whether a path is new, and there is room for it."""
        paths = self.paths
        return len(paths) < MAX_FILES and path not in paths and len(os.fsencode(path)) < _MAX_PATH_NBYTES

    def add(self, path: str) -> None:
        """Add a path that the list `wants`."""
        line = os.fsencode(path) + b"\n"
        end = self._end
        self._lines[end : end + len(line)] = line

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        """Add the files that are opened during a block."""
        _install_hook()
        _recordings.append(self)
        try:
            yield
        finally:
            _recordings.remove(self)


def file_digests(paths: Iterable[str], *, unchanged_since: float = math.inf) -> dict[str, str]:
    """Return a short hash of each file that exists, and has not been written since a `time.time()`."""
    digests = {}
    for path in paths:
        with contextlib.suppress(OSError), Path(path).open("rb") as file:
            status = os.fstat(file.fileno())
            if status.st_mtime <= unchanged_since:
                digests[path] = _short_hash(file.read(MAX_HASHED_NBYTES) + str(status.st_size).encode())
    return digests


def _short_hash(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:12]


@functools.cache  # a hook cannot be removed
def _install_hook() -> None:
    sys.addaudithook(_record_open)


def _record_open(event: str, arguments: tuple[Any, ...]) -> None:
    if not _recordings or event != "open":
        return
    path, _, flags = arguments
    if isinstance(path, int) or flags & (os.O_WRONLY | os.O_RDWR):
        return
    name = os.fsdecode(path)
    for files in list(_recordings):
        is_new = not _UNRELATED_FILES.search(name) and files.wants(name)
        if is_new and _is_called_by_user(sys._getframe(1)) and Path(name).is_file():  # noqa: SLF001 - documented
            files.add(name)


def _is_called_by_user(frame: FrameType | None) -> bool:
    """Whether the user's code, and not psgdsim or an import, has called the library that a frame is in."""
    while frame is not None:
        module = frame.f_globals.get("__name__") or "psgdsim"
        if top_level_name(module) in ("psgdsim", "importlib"):
            return False
        if not is_library(module):
            return True
        frame = frame.f_back
    return False
