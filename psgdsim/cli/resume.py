"""`psgdsim resume`: resume a run from its last checkpoint."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from psgdsim.cli import output
from psgdsim.cli.launched import join_group
from psgdsim.cli.scenarios import AsJson


def resume(
    folder: Annotated[Path, typer.Argument(metavar="RUN", help="The run folder.")],
    *,
    overrides: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="KEY=VALUE", help="Change when the run ends, such as epochs=20; repeatable."),
    ] = None,
    hosts: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Start the ranks of real mode by ssh on the machines in this file."),
    ] = None,
    changed_code: Annotated[
        bool, typer.Option("--changed-code", help="Continue although a plugin has changed; the results mix both.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Continue a run from its last checkpoint.

    Use this command for runs that were killed or stopped, or to extend completed runs. A scenario's `checkpoint` sets
    how often runs are saved; without a checkpoint, an unfinished run starts again from the beginning, and a completed
    run cannot be extended.
    """
    from psgdsim.runs.console.progress import ProgressLine

    with ExitStack() as stack:
        settings = [] if hosts else join_group(_scenario_file(folder), [], 0, stack)
        progress = stack.enter_context(ProgressLine())
        from psgdsim.runs.resume import resume as resume_run

        start = partial(
            resume_run,
            folder,
            overrides=[*(overrides or []), *settings],
            hosts=hosts,
            progress=progress,
            announce=output.print_message,
            stage=progress.enter,
            check=False,
            reuse=False,
            changed_code=changed_code,
        )
        result = output.result_even_if_stopped(start)
    output.finish(result, is_json=as_json)


def _scenario_file(folder: Path) -> Path:
    """Return a run's scenario file, even if a killed resume left the file in the backup folder."""
    from psgdsim.runs.results import backup

    file, backup_file = folder / backup.SCENARIO, folder / backup.BACKUP_FOLDER / backup.SCENARIO
    return backup_file if backup_file.exists() and not file.exists() else file
