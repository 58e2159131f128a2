"""The console output of `run`, `resume`, `sweep` and `plan`: messages, and one progress line.

`console` routes log messages and progress to the caller's callbacks or to a `ProgressLine`, which writes to a terminal
or a notebook cell (`screens`). Read `progress` first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from psgdsim.base.errors import PsgdsimError, format_value
from psgdsim.base.output.diagnostics import check_silenced_codes
from psgdsim.base.output.log import Listener, is_printed, messages_to, print_message
from psgdsim.core.trace import ProgressCallback
from psgdsim.runs.console.progress import ProgressLine
from psgdsim.runs.console.screens import is_interactive


class ConsoleCallbacks(NamedTuple):
    """The callbacks of one call.

    Attributes:
        progress: receives the steps of a run; None if no progress is shown.
        stage: receives the name of each stage, or None.
        say: prints a message whose parts `announce=` has already received.
    """

    progress: ProgressCallback | None
    stage: Callable[[str], None] | None
    say: Listener


def _discard_line(_line: str) -> None:
    """Discard a message, so that `logging` does not print it either."""


@contextmanager
def console(
    *,
    quiet: bool,
    announce: Listener | None,
    progress: ProgressCallback | bool | None,
    stage: Callable[[str], None] | None = None,
) -> Iterator[ConsoleCallbacks]:
    """Show the messages and the progress of a block; see `psgdsim.run` for the arguments."""
    _check_callbacks(announce, progress)
    check_silenced_codes()
    say = _discard_line if quiet or announce is not None or is_printed() else print_message
    if progress is None:  # a caller with callbacks has a display of their own
        progress = announce is None and stage is None and is_interactive()
    with ExitStack() as stack:
        line = stack.enter_context(ProgressLine()) if progress is True and not quiet else None
        stack.enter_context(messages_to(say, on_progress=_discard_line if line is None else line.show))
        stack.enter_context(messages_to(announce))
        if line is not None:
            yield ConsoleCallbacks(line, stage or line.enter, say)
        else:
            yield ConsoleCallbacks(progress if callable(progress) else None, stage, say)


def _check_callbacks(announce: object, progress: object) -> None:
    if not (announce is None or callable(announce)):
        raise PsgdsimError(f"announce: expected a function of one line, such as print; got {format_value(announce)}")
    if not (progress is None or isinstance(progress, bool) or callable(progress)):
        raise PsgdsimError(f"progress: expected True, False or a function; got {format_value(progress)}")
