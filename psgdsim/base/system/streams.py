"""The standard streams of this process."""

from __future__ import annotations

import io
import os
import sys
from typing import BinaryIO, TextIO

from psgdsim.base.system.platforms import IS_WINDOWS


def reserve_stdout() -> TextIO:
    """In a child, return the line-buffered pipe to the parent; anything printed from now on goes to standard error."""
    pipe = os.fdopen(os.dup(1), "w", encoding="utf-8", buffering=1)
    os.dup2(2, 1)
    return pipe


def reserve_stdin() -> BinaryIO:
    """In a child, return the pipe from the parent for a thread to read; other code then finds an empty input.

    On Windows, importing numpy or scipy hangs while a thread waits in a read of standard input (numpy's issue 24290).
    """
    pipe = os.fdopen(os.dup(0), "rb", buffering=0)  # a buffer's lock would stall forks and the exit
    devnull = os.open(os.devnull, os.O_RDONLY)
    os.dup2(devnull, 0)
    os.close(devnull)
    return pipe


def occupy_standard_streams() -> None:
    """Open the null device on any of standard input, output and error that is closed.

    Otherwise the next opened file would get that descriptor, and receive whatever libraries print to it.
    """
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # gets the lowest number that is free


def use_utf8_output() -> None:
    """Write UTF-8 to files and pipes on Windows too, where Python takes a code page that lacks most characters."""
    if IS_WINDOWS and "PYTHONIOENCODING" not in os.environ:
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding="utf-8", errors=stream.errors)


def escape_missing_characters() -> None:
    """Let standard output write the code of a character that its encoding lacks, as standard error does."""
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":
        sys.stdout.reconfigure(errors="backslashreplace")
