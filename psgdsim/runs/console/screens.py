"""The places where one line can be rewritten: a terminal, and the output of a notebook's cell."""

from __future__ import annotations

import multiprocessing
import sys
import threading
from typing import Any, Protocol

from psgdsim.base.output.display import as_html_pre


class LineDisplay(Protocol):
    """A display for one line of text that can be rewritten."""

    def write(self, line: str) -> None:
        """Replace the line."""

    def close(self) -> None:
        """Remove the line."""


class TerminalLine:
    """The last line of standard error; messages appear above it."""

    def __init__(self) -> None:
        from rich.console import Console
        from rich.live import Live

        # rich would move what is printed to standard error, also if standard output is a file.
        redirects = sys.stdout is not None and sys.stdout.isatty()
        console = Console(stderr=True, soft_wrap=True)  # messages come wrapped, and rich would break their paths
        self._live = Live(console=console, transient=True, auto_refresh=False, redirect_stdout=redirects)
        self._live.start()

    def write(self, line: str) -> None:
        """Replace the line."""
        from rich.text import Text

        self._live.update(Text(line, no_wrap=True, overflow="ellipsis"), refresh=True)

    def close(self) -> None:
        """Remove the line."""
        self._live.stop()


class NotebookLine:
    """One output of the running cell, in any front end of Jupyter's protocol."""

    def __init__(self) -> None:
        self._handle: Any = sys.modules["IPython.display"].DisplayHandle()
        self._handle.display({}, raw=True)

    def write(self, line: str) -> None:
        """Replace the line."""
        self._handle.update({"text/plain": line, "text/html": as_html_pre(line)}, raw=True)

    def close(self) -> None:
        """Remove the line: an output without content takes no room."""
        self._handle.update({}, raw=True)


def open_line_display() -> LineDisplay | None:
    """Return the line that a person sees; None if the output goes to a file or a pipe."""
    if _is_in_notebook():
        return NotebookLine()
    return TerminalLine() if _is_terminal() else None


def is_interactive() -> bool:
    """Whether a person sees the output. Calls in the threads or processes of a pool would overwrite each other."""
    is_alone = threading.current_thread() is threading.main_thread() and multiprocessing.parent_process() is None
    return is_alone and (_is_in_notebook() or _is_terminal())


def _is_terminal() -> bool:
    return sys.stderr is not None and sys.stderr.isatty()


def _is_in_notebook() -> bool:
    if "IPython.display" not in sys.modules:
        return False
    return hasattr(sys.modules["IPython"].get_ipython(), "kernel")
