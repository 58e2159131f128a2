"""The line of the script that is running, and the library through which it acts."""

from __future__ import annotations

import inspect
import linecache
import os
import sysconfig
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from types import FrameType
from typing import Final

from psgdsim.scripts.record import Line, Op

_OWN: Final = str(Path(__file__).parents[2]) + os.sep
_STANDARD: Final = sysconfig.get_path("stdlib")
_PLUMBING: Final = (
    "torch.distributed.distributed_c10d",
    "torch.distributed.c10d_logger",
    "torch.distributed._functional_collectives",
    "torch._",
    "torch.overrides",
    "torch.utils._",
    "torch.futures",
)
"""Modules that only pass a call on."""


def is_watchers(file: str) -> bool:
    """Return whether a file belongs to psgdsim, or to the code with which it starts a script."""
    return file.startswith((_OWN, "<frozen runpy"))


@cache
def _is_installed(file: str) -> bool:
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


def _scripts_frame(frames: list[FrameType]) -> FrameType | None:
    """Return the innermost frame of the user's code; of an installed script, the innermost outside PyTorch."""
    own = (frame for frame in frames if not _is_installed(frame.f_code.co_filename))
    outside = (frame for frame in frames if _module(frame).partition(".")[0] not in ("torch", "contextlib"))
    return next(own, None) or next(outside, None)


@cache
def _short(file: str) -> str:
    path = Path(file).absolute()
    return str(path.relative_to(Path.cwd())) if path.is_relative_to(Path.cwd()) else "/".join(path.parts[-2:])


def _place(frame: FrameType) -> str:
    return f"{_short(frame.f_code.co_filename)}:{frame.f_lineno}"


def current_place() -> str:
    """Return the file and the line of the script, such as `train.py:42`."""
    frame = _scripts_frame(list(_frames()))
    return "a callback" if frame is None else _place(frame)


def current_line(op: Op) -> Line:
    """Return the line of the script that makes a call."""
    frames = list(_frames())
    frame = _scripts_frame(frames)
    inner = frames if frame is None else frames[: frames.index(frame)]
    through = next((name for name in map(_module, inner) if not name.startswith(_PLUMBING)), "")
    public = ".".join(through.partition("._")[0].split(".")[:3])
    if frame is None:
        return Line(op, "a callback", "", public)
    return Line(op, _place(frame), linecache.getline(frame.f_code.co_filename, frame.f_lineno).strip(), public)
