"""The user's shell: quotes for the commands that psgdsim advises, and wildcards."""

from __future__ import annotations

import glob
import os
import re
import shlex
from collections.abc import Sequence

from psgdsim.base.system import platforms


def quote(word: str | os.PathLike[str]) -> str:
    """Quote a word for this system's shells. cmd knows only double quotes."""
    text = os.fspath(word)
    if not platforms.IS_WINDOWS:
        return shlex.quote(text)
    return text if re.fullmatch(r"[\w.:=~\\/-]+", text) else f'"{text}"'


def quote_program(path: str) -> str:
    """Like `quote`, for the first word of a command."""
    program = quote(path)
    # PowerShell starts a quoted program only after `&`, which cmd refuses. Of the two, only cmd sets PROMPT.
    needs_operator = program.startswith('"') and "PROMPT" not in os.environ
    return f"& {program}" if needs_operator else program


def expand_wildcards(arguments: Sequence[str]) -> list[str]:
    """Return a command's arguments with the files that a `*` matches; only the shells of Unix do that themselves."""
    words: list[str] = []
    for argument in arguments:
        is_pattern = platforms.IS_WINDOWS and "*" in argument
        matches = sorted(glob.glob(argument)) if is_pattern else []  # noqa: PTH207 - it may be absolute
        words += matches or [argument]
    return words
