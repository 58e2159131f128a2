"""`psgdsim run`: one scenario, in either mode."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Literal

import typer

from psgdsim.base.errors import ScenarioError
from psgdsim.cli import distributed, export, output, resume
from psgdsim.cli.launched import join_group, ray_job_hosts, should_resume
from psgdsim.cli.scenarios import AsJson, FileArgument, ModeOption, OverridesOption

EmulateOption = Annotated[
    Literal["user", "kernel"] | None,
    typer.Option(help="Run in real mode, with the scenario's links, compute times and faults; kernel needs root."),
]
OutOption = Annotated[Path | None, typer.Option(metavar="DIR", help="The run folder (default: a new one in runs/).")]
SeedOption = Annotated[int | None, typer.Option(min=0, help="Override the scenario's seed.")]
TrackOption = Annotated[
    list[str] | None, typer.Option(metavar=export.TRACKERS, help="Log the run to an experiment tracker; repeatable.")
]
DistributedOption = Annotated[
    bool, typer.Option("--distributed", help="Spread a simulation over the processes of srun, mpirun or torchrun.")
]
HostsOption = Annotated[
    Path | None,
    typer.Option(metavar="FILE", help="Start the ranks of real mode by ssh on the machines in this file, or on `ray`."),
]
RestartsOption = Annotated[
    int,
    typer.Option(
        min=0, help="Real mode: start lost workers again, and continue from the last checkpoint, this many times each."
    ),
]
RecordOption = Annotated[
    bool, typer.Option("--record", help="Real mode: keep the order of events, for `psgdsim replay`.")
]


def run(
    file: FileArgument,
    *,
    mode: ModeOption = "sim",
    emulate: EmulateOption = None,
    out: OutOption = None,
    overrides: OverridesOption = None,
    seed: SeedOption = None,
    track: TrackOption = None,
    is_distributed: DistributedOption = False,
    hosts: HostsOption = None,
    restarts: RestartsOption = 0,
    record: RecordOption = False,
    as_json: AsJson = False,
) -> None:
    """Run a scenario and write its run folder.

    In real mode, started by mpirun, srun or torchrun, each process is a rank.
    """
    changes = list(overrides or [])
    if record:
        changes.insert(0, "real.record=order")  # first, so that --set wins
    if emulate is not None:
        mode, changes = "real", [*changes, f"real.emulate={emulate}"]
    if record and mode != "real":
        raise ScenarioError("--record: a simulation is the same each time, and needs no record: add --mode real")
    if mode == "real":
        hosts = hosts or (ray_job_hosts() if emulate is None else None)
    seeds = [] if seed is None else [f"seed={seed}"]
    if not is_distributed and should_resume(out, file, changes + seeds):
        assert out is not None
        resume.resume(out, hosts=hosts, as_json=as_json)
        return
    with contextlib.ExitStack() as stack:
        if is_distributed:
            distributed.join(file, mode, changes + seeds, out, stack)
        if mode == "real" and hosts is None:
            changes += _prepare_ranks(file, changes, restarts, stack)
        run_and_print(
            file, mode, out=out, overrides=changes, seed=seed, track=track or [], hosts=hosts, restarts=restarts,
            is_json=as_json,
        )  # fmt: skip


def _prepare_ranks(file: Path, changes: list[str], restarts: int, stack: contextlib.ExitStack) -> list[str]:
    """Join a launcher's ranks and return the overrides; without a launcher, prepare to start the ranks."""
    from psgdsim.real.launchers.launch import ensure_fork_server

    settings = join_group(file, changes, restarts, stack)
    if not settings:  # preload the ranks' modules while this process reads the data
        stack.enter_context(ensure_fork_server())
    return settings


def run_and_print(
    scenario: Path | dict[str, Any],
    mode: Literal["sim", "real"],
    *,
    out: Path | None,
    overrides: list[str],
    seed: int | None,
    track: Sequence[str] = (),
    hosts: Path | None = None,
    restarts: int = 0,
    is_json: bool,
) -> None:
    """Run a scenario, show progress and print the summary; then raise the error of a failed run."""
    from psgdsim.runs.console.progress import ProgressLine

    with ProgressLine() as progress:
        from psgdsim.runs.run import run as run_scenario

        start = partial(
            run_scenario,
            scenario,
            mode=mode,
            out=out,
            overrides=[f"real.restarts={restarts}", *overrides] if restarts else overrides,
            seed=seed,
            progress=progress,
            announce=output.print_message,
            stage=progress.enter,
            track=track,
            hosts=hosts,
            check=False,
            reuse=False,
        )
        result = output.result_even_if_stopped(start)
    output.finish(result, is_json=is_json, is_named=out is not None)
