"""`psgdsim plan`: which method reaches a target first."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

import typer

from psgdsim.cli import output
from psgdsim.cli.scenarios import FileArgument, OverridesOption
from psgdsim.cli.sweep import ExecutorOption, JobsOption, RecomputeOld, Reuse


def plan(
    file: FileArgument,
    *,
    target_loss: Annotated[float | None, typer.Option(help="The test loss to reach.")] = None,
    target: Annotated[float | None, typer.Option(help="The test accuracy, or value of --metric, to reach.")] = None,
    metric: Annotated[str | None, typer.Option(metavar="NAME", help="The target's metric, such as f1.")] = None,
    over: Annotated[
        list[str] | None,
        typer.Option(
            metavar="KEY=VALUES",
            help='A list or a range, such as topology.bandwidth="10 Mbit/s..10 Gbit/s". A range has two values per '
            "factor of ten, or powers of two for whole numbers.",
        ),
    ] = None,
    minimise: Annotated[
        Literal["time", "bytes"], typer.Option("--minimise", "--minimize", help="What to spend least of.")
    ] = "time",
    budget: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            help="About how long to search, such as 10min. Each method tries "
            "three learning rates even if that takes longer.",
        ),
    ] = None,
    seeds: Annotated[int, typer.Option(min=1, help="Number of seeds that confirm the finalists.")] = 3,
    wider: Annotated[
        list[str] | None,
        typer.Option(
            metavar="KEY=VALUE",
            help="With timed_as, a second small model that widens the bands, such as model.width=64.",
        ),
    ] = None,
    overrides: OverridesOption = None,
    out: Annotated[
        Path | None, typer.Option(metavar="DIR", help="The plan's folder; finished runs in it are reused.")
    ] = None,
    jobs: JobsOption = None,
    executor: ExecutorOption = "local",
    reuse: Reuse = True,
    recompute_old: RecomputeOld = True,
) -> None:
    """Find the method that reaches a target first.

    Tunes the scenario's method and a shortlist, or the scenario's sweep. The default target is all-reduce's result.
    """
    from psgdsim.base.errors import PsgdsimError
    from psgdsim.planning import plan as make_plan
    from psgdsim.scenario.sweep import read_assignments

    result = make_plan(
        file,
        read_assignments(over or [], "--over"),
        target_loss=target_loss,
        target=target,
        metric=metric,
        minimise=minimise,
        budget=budget,
        seeds=seeds,
        wider=wider or (),
        overrides=overrides or (),
        out=out,
        jobs=jobs,
        executor=executor,
        reuse=reuse,
        recompute_old=recompute_old,
        announce=output.print_message,
    )
    output.show_result(result)
    if not any(result.points):
        raise PsgdsimError("no method reaches the target: choose an easier one, or allow more steps")
