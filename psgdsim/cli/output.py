"""The output and the error reporting of the commands."""

from __future__ import annotations

import contextlib
import json
import math
import os
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TextIO

import typer

from psgdsim.base.errors import Interrupted, RunError, error_notes
from psgdsim.base.output.display import DisplayableResult, DisplayBlock, TextTable, as_text
from psgdsim.base.output.log import print_message as print_message  # noqa: PLC0414 - the commands take it from here
from psgdsim.base.output.terminal import TextLayout, stream_layout
from psgdsim.base.output.text_tables import StyledText
from psgdsim.base.system import shell
from psgdsim.base.system.streams import escape_missing_characters, occupy_standard_streams, use_utf8_output
from psgdsim.core.run_checkpoints import saved_steps

if TYPE_CHECKING:
    from psgdsim.runs.results import StoredRun


def prepare_streams() -> None:
    """Redirect a closed standard output or standard error to the null device, and set both streams' encoding."""
    occupy_standard_streams()
    use_utf8_output()
    escape_missing_characters()
    sys.stdout = sys.stdout or _open_devnull()
    sys.stderr = sys.stderr or _open_devnull()


def _open_devnull() -> TextIO:
    return open(os.devnull, "w", encoding="utf-8")  # noqa: PTH123 - no path, and open to the end


def print_json(value: Any) -> None:
    """Print a value as indented JSON, and nothing else, to standard output."""
    typer.echo(json.dumps(value, indent=2, ensure_ascii=False))


def page() -> TextLayout:
    """Return the layout of standard output."""
    return stream_layout(sys.stdout)


def show(*blocks: DisplayBlock, err: bool = False) -> None:
    """Print lines and tables to fit standard output, or standard error with `err`."""
    layout = stream_layout(sys.stderr if err else sys.stdout)
    typer.echo(as_text(blocks, layout), err=err, color=layout.has_colour)


def show_result(result: DisplayableResult) -> None:
    """Print a result as Python does, but with colour."""
    typer.echo(result.text(page()))


class StreamingTable:
    """A table that prints its header at once, and each row as soon as the row is added."""

    def __init__(
        self, head: Sequence[str], widths: Sequence[int], right: Sequence[int] = (), *, err: bool = False
    ) -> None:
        self._layout = TextTable((), (), right=right, widths=widths)
        self._err = err
        if head:
            show(self._layout._replace(head=head), err=err)

    def add(self, *cells: str) -> None:
        """Print a row."""
        show(self._layout._replace(rows=[cells]), err=self._err)


def result_even_if_stopped(start: Callable[[], StoredRun]) -> StoredRun:
    """Return the result of `start`; a run that a signal has stopped has a summary to print too."""
    try:
        return start()
    except Interrupted as interruption:
        stopped: StoredRun | None = interruption.run
        if stopped is None:
            raise
        return stopped


def finish(result: StoredRun, *, is_json: bool, is_named: bool = True) -> None:
    """Print a run's summary, and raise the error of a failed run; `is_named` if the user knows the folder."""
    if is_json:
        print_json(result.summary if is_named else {**result.summary, "folder": str(result.folder)})
    else:
        from psgdsim.report.summary import summary_blocks

        show(*summary_blocks(result.summary, result.folder))
    if result.error is not None:
        if (note := f"partial results are in {result.folder}") not in error_notes(result.error):
            result.error.add_note(note)
        if steps := saved_steps(result.folder):
            later = " or a later one" if result.summary["mode"] == "real" else ""  # ranks may have saved by themselves
            command = f"psgdsim resume {shell.quote(result.folder)}"
            result.error.add_note(f"to continue after step {steps[-1]}{later}: {command}")
        raise result.error


def check_target(target: float | None, metric: str | None, flag: str) -> None:
    """Refuse a target outside the metric's range. `flag` sets the metric, by default the test accuracy."""
    if target is not None and not math.isfinite(target):
        raise typer.BadParameter(f"expected a finite number; got {target}", param_hint="'--target'")
    if target is not None and metric in (None, "test_accuracy") and not 0 <= target <= 1:
        expected = f"expected a test accuracy from 0 to 1, or another metric with {flag}"
        raise typer.BadParameter(f"{expected}; got {target:g}", param_hint="'--target'")


def abandon_stdout(error: OSError) -> None:
    """Report that standard output cannot be written, and discard the buffered output."""
    if not isinstance(error, BrokenPipeError):
        typer.echo(f"cannot write: {error.strerror}", err=True)
    with contextlib.suppress(OSError):
        sys.stdout.close()
    sys.stdout = None


def print_error(error: RunError) -> None:
    """Print an error's message and notes to standard error."""
    show(StyledText(str(error), "error"), *error_notes(error), err=True)
