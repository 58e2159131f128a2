"""`psgdsim submit`: submit a real run as a Slurm job."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from psgdsim.base.system import shell
from psgdsim.base.system.platforms import require_unix
from psgdsim.cli.scenarios import FileArgument, OverridesOption


def submit(
    file: FileArgument,
    *,
    out: Annotated[
        Path | None, typer.Option(metavar="DIR", help="The run folder (default: runs/NAME-real-TIME).")
    ] = None,
    overrides: OverridesOption = None,
    nodes: Annotated[int | None, typer.Option(min=1, help="Number of machines (default: Slurm chooses).")] = None,
    time: Annotated[str | None, typer.Option(metavar="H:MM:SS", help="The job's time limit.")] = None,
    partition: Annotated[str | None, typer.Option(metavar="NAME", help="The partition of the cluster.")] = None,
    sbatch: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME=VALUE", help="Any other option of sbatch, such as gpus-per-task=1; repeatable."),
    ] = None,
    write_only: Annotated[bool, typer.Option("--write-only", help="Write the batch file, and submit nothing.")] = False,
) -> None:
    """Submit a real run to Slurm.

    Writes a batch file with one task per rank next to the run folder, and prints the job id.
    The job's output goes to DIR.log. A `hosts.ranks_per_host` above 1 sets the tasks per node.
    """
    from psgdsim import scenario
    from psgdsim.real.launchers.slurm import BatchJob
    from psgdsim.runs import preflight

    require_unix("submit")
    resolved = scenario.load(file, overrides or [])
    named = {"nodes": nodes, "time": time, "partition": partition}
    options = [f"{name}={value}" for name, value in named.items() if value is not None] + (sbatch or [])
    folder, _ = preflight.check(resolved, "real", out, is_for_slurm=True)
    job = BatchJob(resolved, folder.resolve(), options)
    if write_only:
        job.write()
        typer.echo(job.file("sbatch"))
        return
    number = job.submit()
    typer.echo(f"output: {job.file('log')}\nonce it runs: psgdsim status {shell.quote(job.folder)}", err=True)
    typer.echo(number)
