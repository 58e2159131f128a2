"""`psgdsim plot`: plot runs and sweeps."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import typer

from psgdsim.base.output.log import messages_to, print_note
from psgdsim.cli.scenarios import FoldersArgument


def plot(
    folders: FoldersArgument,
    *,
    kind: Annotated[
        str | None,
        typer.Option(
            metavar="NAME",
            help="What to draw: speedup, accuracy, bytes, loss, loss-bytes, target, throughput, breakdown, staleness, "
            "timeline, utilisation or workers (default: speedup if a method has several sizes; else, or with --x, "
            "--y or --best-of, a metric; with --target but no --x, or for a plan, target).",
        ),
    ] = None,
    target: Annotated[float | None, typer.Option(help="A test accuracy or value of --y, as in compare.")] = None,
    y: Annotated[
        str | None,
        typer.Option("--y", metavar="METRIC", help="A column of evals.csv or steps.csv, instead of the test accuracy."),
    ] = None,
    x: Annotated[
        str | None,
        typer.Option("--x", metavar="time|steps|samples|bytes|epsilon", help="The x axis of a metric (default: time)."),
    ] = None,
    best_of: Annotated[
        str | None,
        typer.Option(metavar="KEY", help="Draw each setting at its best value of a key, as in compare."),
    ] = None,
    by: Annotated[str | None, typer.Option(metavar="KEY", help="Draw a panel for each value of a key.")] = None,
    log: Annotated[str | None, typer.Option(metavar="x|y|xy", help="The logarithmic axes of a metric.")] = None,
    until: Annotated[str | None, typer.Option(metavar="TIME", help="The end of the time axis, such as 200ms.")] = None,
    size: Annotated[
        str | None,
        typer.Option(
            metavar="column|page", help="For a paper of two columns: 3.25 or 6.75 inches wide, with 8-point labels."
        ),
    ] = None,
    csv: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="Also write the plotted numbers, in seconds and bytes; not for the plots of a single run.",
        ),
    ] = None,
    over: Annotated[
        str | None,
        typer.Option(metavar="KEY", help="The setting over which target and throughput are drawn, instead of ranks."),
    ] = None,
    all_models: Annotated[
        bool, typer.Option("--all-models", help="The speed-up of all models that a run trains, not of one.")
    ] = False,
    out: Annotated[
        Path | None,
        typer.Option("--out", "-o", metavar="FILE", help="The plot, .svg, .pdf or .png (default: KIND.svg)."),
    ] = None,
    title: Annotated[str | None, typer.Option(help="Title of the plot.")] = None,
) -> None:
    """Plot runs and sweeps."""
    from psgdsim.base.units import TIME
    from psgdsim.cli.output import check_target
    from psgdsim.report.plots.dispatch import plot as draw
    from psgdsim.report.plots.files import save_plot
    from psgdsim.runs.results.outputs import check_output

    check_target(target, y, "--y")
    try:
        end = None if until is None else TIME.parse(until)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="'--until'") from None
    with messages_to(print_note):
        axes = draw(
            *folders, kind=kind, target=target, over=over, title=title, y=y, x=x, best_of=best_of, by=by, log=log,
            until=end, size=size, csv=csv, all_models=all_models,
        )  # fmt: skip
    if out is None and kind is None:
        kind = _default_name(folders, target=target, x=x, y=y, best_of=best_of, all_models=all_models)
    file = out or Path(f"{kind}.svg")
    check_output(file)
    save_plot(axes, file)
    typer.echo(file)


def _default_name(folders: list[Path], *, x: str | None, y: str | None, best_of: str | None, **options: Any) -> str:
    """Return the file name, without its suffix, of a plot whose kind the user has not chosen."""
    from psgdsim.report.compare.groups import read_named_runs
    from psgdsim.report.compare.plans import single_plan_listing
    from psgdsim.report.plots.dispatch import default_kind

    if single_plan_listing(folders) and not any((x, y, best_of)):
        return "target"
    kind = default_kind(read_named_runs(folders).runs, x=x, y=y, best_of=best_of, **options)
    return y if y and kind == "accuracy" else kind
