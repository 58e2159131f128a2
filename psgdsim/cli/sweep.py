"""`psgdsim sweep`: one scenario, many settings."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from psgdsim.cli import output
from psgdsim.cli.scenarios import FileArgument, ModeOption

if TYPE_CHECKING:
    from psgdsim.runs.sweeps import StoredSweep

JobsOption = Annotated[int | None, typer.Option(min=1, help="Number of runs at the same time (default: one per core).")]
ExecutorOption = Annotated[
    str, typer.Option(metavar="local|slurm|dask", help="Where to run: on this machine or a cluster.")
]
Reuse = Annotated[bool, typer.Option(help="Reuse finished runs; with --no-reuse, they move to outdated/.")]
RecomputeOld = Annotated[
    bool,
    typer.Option(help="Recompute the runs from before a corrected result, which move to outdated/; or reuse them."),
]


def sweep(
    file: FileArgument,
    *,
    overrides: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="KEY=VALUE,...", help="Values to combine, such as world_size=1,2,4 or 2..9."),
    ] = None,
    seeds: Annotated[int | None, typer.Option(min=1, help="Number of seeds per combination.")] = None,
    mode: ModeOption = "sim",
    out: Annotated[
        Path | None, typer.Option(metavar="DIR", help="The sweep's folder; finished runs in it are reused.")
    ] = None,
    jobs: JobsOption = None,
    executor: ExecutorOption = "local",
    hosts: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Real mode: run on the machines in this file, as many runs at once as fit."),
    ] = None,
    reuse: Reuse = True,
    recompute_old: RecomputeOld = True,
    baseline: Annotated[
        bool | None,
        typer.Option(help="Add plain SGD on one worker, for speed-ups (default: if a simulated sweep needs it)."),
    ] = None,
) -> None:
    """Run a scenario with every combination of some settings.

    Finished runs in the folder are reused, so the same command continues or extends a sweep. A value may be a whole
    part, as in --set codec='{kind: identity},{kind: cast}'. A swept key inside a swept part takes precedence.
    """
    from psgdsim.runs.sweeps import sweep as run_sweep
    from psgdsim.scenario.sweep import read_assignments

    result = run_sweep(
        file,
        read_assignments(overrides or []),
        seeds=seeds,
        mode=mode,
        out=out,
        jobs=jobs,
        executor=executor,
        hosts=hosts,
        reuse=reuse,
        recompute_old=recompute_old,
        baseline=baseline,
        announce=output.print_message,
    )
    print_sweep(result)


def print_sweep(result: StoredSweep) -> None:
    """Print the path of a sweep's table, and raise an error if a run has failed."""
    from psgdsim.base.errors import PsgdsimError
    from psgdsim.runs.sweeps import outcome
    from psgdsim.runs.sweeps.table import table_file

    if names := outcome.refused_names(result.settings.values(), result.refused):
        output.print_message(f"{outcome.left_out_line(names)} (the first lines say why)")
    typer.echo(table_file(result.folder))
    failed = int((result.table["status"] == "failed").sum())
    if failed:
        first = str(result.table["error"][result.table["status"] == "failed"][0]).partition("\n")[0]
        raise PsgdsimError(
            f"{failed} of {len(result.table['status'])} runs failed; sweep.csv says why; the first: {first}"
        )
