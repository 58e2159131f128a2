"""`psgdsim report`: write a self-contained HTML report."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from psgdsim.base.output.log import messages_to, print_note
from psgdsim.cli.scenarios import FoldersArgument, MetricOption


def report(
    folders: FoldersArgument,
    *,
    out: Annotated[Path, typer.Option("--out", "-o", metavar="FILE", help="The HTML file.")] = Path("report.html"),
    target: Annotated[float | None, typer.Option(help="A test accuracy or value of --metric, as in compare.")] = None,
    metric: MetricOption = None,
    best_of: Annotated[
        str | None, typer.Option(metavar="KEY", help="As in compare (default: a swept learning rate).")
    ] = None,
    by: Annotated[
        str | None, typer.Option(metavar="KEY", help="As in compare (default: swept networks and sizes).")
    ] = None,
    title: Annotated[str | None, typer.Option(help="Title of the page.")] = None,
) -> None:
    """Write a report on runs and sweeps as an HTML page.

    The page is one file that also opens offline.
    """
    from psgdsim.cli.output import check_target
    from psgdsim.report.html import save_report

    check_target(target, metric, "--metric")
    with messages_to(print_note):
        page = save_report(*folders, out=out, target=target, title=title, metric=metric, best_of=best_of, by=by)
    typer.echo(page)
