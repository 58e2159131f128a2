"""The output and the error reporting of the commands."""

from __future__ import annotations

import contextlib
import json
import math
import os
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, TextIO

import typer

from psgdsim.base.errors import notes_of
from psgdsim.base.io.atomic import occupy_standard_streams
from psgdsim.core.run_checkpoints import saved_steps

if TYPE_CHECKING:
    from psgdsim.cli.verify.checks import Check
    from psgdsim.runs.results import RunResult


def complete_streams() -> None:
    """Redirect a closed standard output or standard error to the null device."""
    occupy_standard_streams()
    sys.stdout = sys.stdout or _open_nowhere()
    sys.stderr = sys.stderr or _open_nowhere()


def _open_nowhere() -> TextIO:
    return open(os.devnull, "w", encoding="utf-8")  # noqa: PTH123 - no path, and open to the end


def print_json(value: Any) -> None:
    """Print a value as indented JSON, and nothing else, to standard output."""
    typer.echo(json.dumps(value, indent=2, ensure_ascii=False))


def print_summary(summary: Mapping[str, Any], folder: object) -> None:
    """Print the key numbers of a run."""
    from psgdsim.report.summary import summary_rows

    rows = summary_rows(summary, folder)
    width = max(14, *map(len, rows))
    for name, value in rows.items():
        typer.echo(f"{name:<{width}} {value}")


def finish(result: RunResult, *, is_json: bool, is_named: bool = True) -> None:
    """Print the summary of a run, and raise its error if it failed; `is_named` if the user knows its folder."""
    if is_json:
        print_json(result.summary if is_named else {**result.summary, "folder": str(result.folder)})
    else:
        print_summary(result.summary, result.folder)
    if result.error is not None:
        result.error.add_note(f"partial results are in {result.folder}")
        if steps := saved_steps(result.folder):
            later = " or a later one" * (result.summary["mode"] == "real")  # ranks may have saved by themselves
            result.error.add_note(f"to continue after step {steps[-1]}{later}: psgdsim resume {result.folder}")
        raise result.error


def print_message(line: str) -> None:
    """Print a message to standard error, which keeps standard output for results."""
    typer.echo(line, err=True)


def check_target(target: float | None, metric: str | None, flag: str) -> None:
    """Refuse a target that its metric cannot have; without a metric, which `flag` names, it is a test accuracy."""
    if target is not None and not math.isfinite(target):
        raise typer.BadParameter(f"expected a finite number; got {target}", param_hint="'--target'")
    if target is not None and metric in (None, "test_accuracy") and not 0 <= target <= 1:
        expected = f"expected a test accuracy from 0 to 1, or another metric with {flag}"
        raise typer.BadParameter(f"{expected}; got {target:g}", param_hint="'--target'")


def print_check(check: Check) -> None:
    """Print one line of a verification."""
    verdict = "ok  " if check.is_right else "FAIL"
    error = "exact" if check.error is None else f"{check.error:.1e} of {check.tolerance:.1e}"
    numbers = f"expected {check.expected:<14} got {check.got:<14} error {error:<18}"
    typer.echo(f"{verdict}  {check.name:<48} {numbers} {check.source}")


def give_up_stdout(error: OSError) -> None:
    """Report that standard output cannot be written, and discard the buffered output."""
    if not isinstance(error, BrokenPipeError):
        typer.echo(f"cannot write: {error.strerror}", err=True)
    with contextlib.suppress(OSError):
        sys.stdout.close()
    sys.stdout = None


def print_error(error: Exception) -> None:
    """Print an error's message and its notes to standard error."""
    typer.echo("\n".join([str(error), *notes_of(error)]), err=True)
