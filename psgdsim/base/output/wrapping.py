"""Break text into lines at spaces, but not within a quantity, a path, or a command that the reader may copy."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

_UNIT: Final = r"%|[mun]?s|min|h|d|x|[kKMGTPE]?i?B(?:/s)?|[kMGT]?bit/s|[kMGTPE]?FLOP/s"
_QUANTITY: Final = rf"\d(?: ± [\d.,e+-]+)? (?:{_UNIT})(?![\w/-])|\d ± \d"
_PATH_WITH_SPACES: Final = r"(?<![^\s'\"(])/\S*[^\s,;:.](?:(?: [\w.-]+){0,2} [\w.-]+/\S+)+"
_BRACES: Final = r"\{(?:[^{}]|\{[^{}]*\})*\}"
_OVERRIDE: Final = rf"(?<![\w.])(?:--[a-z-]+ )?[\w.'\"]+=(?:{_BRACES}|\"[^\"]*\"|'[^']*'|[^\s{{]+(?: {_BRACES})?)"

_PROGRAM: Final = r"(?:& )?\"[^\"]+\"|'[^']+'|\S+"
_INSTALL: Final = rf"(?:(?:{_PROGRAM}) -m |uv )?pipx? (?:(?:un)?in|runpip|--python)"
_CALL: Final = rf"psgdsim [a-z]+ (?=\S*[/._\d'-]|\S+$|\S+ --)|psgdsim\.\w+\(|{_INSTALL}"

COMMAND_PATTERN: Final = re.compile(rf"`(?:psgdsim|python|pip|make) [^`]+`|(?:(?<=: )|(?<=:\n  ))(?:{_CALL}).*")
"""A command in backticks, or one that follows a colon and ends the line."""

_UNBREAKABLE: Final = re.compile("|".join([COMMAND_PATTERN.pattern, _PATH_WITH_SPACES, _OVERRIDE, _QUANTITY]))
_SHORT_PARENTHESIS: Final = r"\([^()]{1,24}\)"
_SETTING: Final = r"(?<=, )[a-z_]+(?: [a-z]+){0,2} \d\S*|(?:(?<=, )|(?<={))[a-z_]+: [^\s{]+"
_UNBROKEN_IF_FITS: Final = re.compile(
    "|".join([r"`[^`]+`", rf"(?:\w+: )?{_BRACES}", r'"[^"]+"', _SHORT_PARENTHESIS, _SETTING])
)


def wrap(text: str, width: int, indent: str = "") -> list[str]:
    """Return a text as lines of at most `width` characters; all but the first begin with `indent`.

    An unbreakable piece longer than `width` gets a separate line.

    Example:
        >>> wrap("a link of 10 Gbit/s; next: psgdsim explain runs/ring", 16)
        ['a link of', '10 Gbit/s; next:', 'psgdsim explain runs/ring']
    """
    if len(text) <= width:
        return [text]
    first, *others = _split_at_breaks(text, width - len(indent))
    lines = [first]
    for piece in others:
        if len(lines[-1]) + 1 + len(piece) <= width:
            lines[-1] += f" {piece}"
        elif piece:
            lines.append(indent + piece)
    return [line.rstrip() for line in lines]


def min_width(text: str) -> int:
    """Return the length of the longest piece of a text that cannot be broken.

    Example:
        >>> min_width("at 10 Gbit/s")
        9
    """
    return max(map(len, _split_at_breaks(text, 0)))


def _split_at_breaks(text: str, width: int) -> Iterator[str]:
    """Split a text at the spaces where a line may end."""
    spans = [match.span() for match in _UNBREAKABLE.finditer(text)]
    spans += [match.span() for match in _UNBROKEN_IF_FITS.finditer(text) if len(match[0]) < width]
    protected = {index for span in spans for index in range(*span)}
    start = 0
    for space in re.finditer(" ", text):
        if space.start() not in protected:
            yield text[start : space.start()]
            start = space.end()
    yield text[start:]
