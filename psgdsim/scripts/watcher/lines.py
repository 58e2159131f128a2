"""The line of the script that is running, among the frames of libraries and of the watcher."""

from __future__ import annotations

import inspect
import linecache
import os
import sys
import sysconfig
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from types import FrameType
from typing import Final

from psgdsim.base.sources import top_of
from psgdsim.scripts.record import Line, Op

UNKNOWN: Final = "another thread"

_OWN: Final = str(Path(__file__).parents[2]) + os.sep
_STANDARD: Final = sysconfig.get_path("stdlib")


def is_watchers(file: str) -> bool:
    """Return whether a file belongs to psgdsim, or to the code with which it starts a script."""
    return file.startswith((_OWN, "<frozen runpy"))


@cache
def is_installed(file: str) -> bool:
    """Return whether a file belongs to Python or to an installed library."""
    return file.startswith((_STANDARD, "<")) or not {"site-packages", "dist-packages"}.isdisjoint(Path(file).parts)


def _frames() -> Iterator[FrameType]:
    frame = inspect.currentframe()
    while frame is not None:
        if not is_watchers(frame.f_code.co_filename):
            yield frame
        frame = frame.f_back


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


def is_called_by(package: str) -> bool:
    """Return whether the running code was called, however indirectly, from a package."""
    return any(_module(frame).startswith(package) for frame in _frames())


def caller() -> FrameType:
    """Return the frame that has called the watcher's code."""
    return next(_frames(), sys._getframe())


def package_of(frame: FrameType) -> str:
    """Return the top-level package of a frame's code."""
    return top_of(_module(frame))


def is_scripts(frame: FrameType) -> bool:
    """Return whether a frame has the user's own code, or that of the package which is run with `-m`."""
    spec = getattr(sys.modules["__main__"], "__spec__", None)
    packages = ("__main__",) if spec is None else ("__main__", top_of(spec.name))
    return package_of(frame) in packages or not is_installed(frame.f_code.co_filename)


def _scripts_frame() -> FrameType | None:
    return next(filter(is_scripts, _frames()), None)


@cache
def _short(file: str) -> str:
    path = Path(file).absolute()
    return str(path.relative_to(Path.cwd())) if path.is_relative_to(Path.cwd()) else "/".join(path.parts[-2:])


def _place(frame: FrameType) -> str:
    return f"{_short(frame.f_code.co_filename)}:{frame.f_lineno}"


def current_place() -> str:
    """Return the file and the line of the script, such as `train.py:42`."""
    frame = _scripts_frame()
    return UNKNOWN if frame is None else _place(frame)


def current_line(op: Op) -> Line:
    """Return the line of the script that makes a call."""
    frame = _scripts_frame()
    if frame is None:
        return Line(op, UNKNOWN, "")
    return Line(op, _place(frame), linecache.getline(frame.f_code.co_filename, frame.f_lineno).strip())
