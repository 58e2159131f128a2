"""`psgdsim status` and `psgdsim stop`: inspect and stop runs from another terminal."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.output.display import TextTable
from psgdsim.base.output.text_tables import VerbatimText
from psgdsim.cli import output
from psgdsim.cli.scenarios import AsJson

STOP_SECONDS: Final = 60.0
"""How long `stop` waits for the end of a run [s]."""

POLL_SECONDS: Final = 0.1

RunArgument = Annotated[Path, typer.Argument(metavar="RUN", help="The folder of a run or a sweep.")]


def status(
    folder: Annotated[Path, typer.Argument(metavar="RUN", help="A run folder, or a folder with several.")] = Path(
        "runs"
    ),
    *,
    as_json: AsJson = False,
) -> None:
    """Show the progress of one run or a folder of runs."""
    from psgdsim.report.html import index as folders
    from psgdsim.report.summary import styled_status, summary_blocks
    from psgdsim.runs.results import load_run

    runs = folders.find_folders(folder)
    if folder in runs.values() and not folders.is_sweep(folder):
        summary = load_run(folder).summary
        if as_json:
            output.print_json(summary)
            return
        output.show(*summary_blocks(summary, folder, below=_running_rows(summary, folders.read_progress(folder).left)))
        return
    if not runs:
        raise PsgdsimError(f"{folder}: no run here, nor in the folders below it")
    states = {name: folders.read_progress(place) for name, place in runs.items()}
    if as_json:
        output.print_json({name: state._asdict() for name, state in states.items()})
        return
    ordered = sorted(states.items(), key=lambda item: (item[1].status != "running", -item[1].changed))
    rows = [
        (VerbatimText(name), styled_status(state.status), "  ".join(_status_details(state))) for name, state in ordered
    ]
    output.show(TextTable((), rows))


def _status_details(state: Any) -> Iterator[str]:
    """Yield the details that follow the status in a list of runs."""
    from psgdsim.base.units import time_left_text

    if state.status != "completed" and state.part is not None:
        yield f"{100 * state.part:.0f} %"
    if state.accuracy is not None:
        yield f"accuracy {state.accuracy:.4f}"
    if state.left is not None:
        yield f"{time_left_text(state.left)} left"
    if state.detail:
        yield state.detail.partition("\n")[0]


def _running_rows(summary: Mapping[str, Any], left: float | None) -> Iterator[tuple[str, str]]:
    """Yield the rows that apply only to an active run."""
    from psgdsim.base.units import time_left_text
    from psgdsim.runs.results.time_left import is_paused

    if summary["status"] != "running":
        return
    yield "now", summary.get("stage", "starting")
    if summary.get("last_step"):
        yield "last step", f"{summary['last_step']:.0f}"
    if left is not None and not is_paused(summary):
        yield "time left", time_left_text(left)
    for rank, trouble in summary.get("trouble", {}).items():
        yield f"rank {rank}", f"{trouble}: {summary['machines'][int(rank)]}"


def stop(run: RunArgument) -> None:
    """End a run as Ctrl-C does, with all results so far."""
    from psgdsim.base.io.files import read_json_object
    from psgdsim.report.html import index as folders
    from psgdsim.runs.results import load_run
    from psgdsim.runs.results.claim import LOCK_FILE

    if folders.is_sweep(run):
        if folders.read_progress(run).status == "running":
            _ask_to_end(run, read_json_object(run / LOCK_FILE))
            _await_end(run, lambda: folders.read_progress(run).status)
        output.show(f"{run}: ended: {folders.read_progress(run).detail or 'all runs'}")
        return
    summary = load_run(run).summary
    if summary["status"] == "running":
        if summary.get("stage") != "saving":  # it ends anyway, and a second signal would cut that short
            _ask_to_end(run, summary.get("process"))
        _await_end(run, lambda: load_run(run).summary["status"])
        summary = load_run(run).summary
    output.show(f"{run}: {summary['status']} after step {summary['steps']}")


def _ask_to_end(run: Path, process: Mapping[str, Any] | None) -> None:
    from psgdsim.base.system.pid import request_termination

    if process is None or "id" not in process:
        raise PsgdsimError(f"{run}: part of a larger program, which only its own user can end")
    try:
        request_termination(process)
    except PsgdsimError as error:
        raise PsgdsimError(f"{run}: {error}") from None


def _await_end(run: Path, status: Callable[[], str]) -> None:
    end = time.monotonic() + STOP_SECONDS
    while status() == "running":
        if time.monotonic() > end:
            raise PsgdsimError(f"{run}: asked to end, and still running after {STOP_SECONDS:g} s")
        time.sleep(POLL_SECONDS)
