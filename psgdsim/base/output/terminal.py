"""The width and the colour support of an output stream."""

from __future__ import annotations

import os
from typing import Final, Literal, NamedTuple, TextIO

DEFAULT_WIDTH: Final = 80
"""The width of tables in pipes and files [characters]."""

TextStyle = Literal["head", "command", "good", "warning", "error"]

# Yellow and cyan are hard to read on a light background, and blue on a dark one.
_ANSI_CODES: Final[dict[TextStyle, str]] = {"head": "1", "command": "1", "good": "32", "warning": "35", "error": "1;31"}


class TextLayout(NamedTuple):
    """How text is laid out. The defaults suit a pipe or a file.

    Attributes:
        width: the room for tables [characters].
        is_terminal: whether prose is wrapped, too. Elsewhere a message is one line, which programs can search for.
        has_colour: whether styles are shown.
    """

    width: int = DEFAULT_WIDTH
    is_terminal: bool = False
    has_colour: bool = False

    def apply_style(self, text: str, style: TextStyle | None) -> str:
        """Return a text with the escape codes of a style, if the layout has colour."""
        return f"\x1b[{_ANSI_CODES[style]}m{text}\x1b[0m" if self.has_colour and style and text else text


FILE_LAYOUT: Final = TextLayout()


def stream_layout(stream: TextIO | None) -> TextLayout:
    """Return the layout for a stream. Colour needs a terminal, and follows https://no-color.org."""
    stream = getattr(stream, "rich_proxied_file", stream)  # rich replaces the stream while it shows progress
    try:
        if stream is None or not stream.isatty():
            return FILE_LAYOUT
        width = os.get_terminal_size(stream.fileno()).columns
    except (AttributeError, OSError, ValueError):  # a closed stream, or an object that can only write
        return FILE_LAYOUT
    has_colour = not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
    return TextLayout(width or DEFAULT_WIDTH, is_terminal=True, has_colour=has_colour)
