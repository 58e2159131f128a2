"""Quoting for the commands that psgdsim advises, so that the user can paste them."""

from __future__ import annotations

import os
import re
import shlex

from psgdsim.base.system import platforms


def quote(word: str | os.PathLike[str]) -> str:
    """Return a word as this system's shells read it. cmd knows only double quotes."""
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
