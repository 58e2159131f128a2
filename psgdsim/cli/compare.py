"""`psgdsim compare`: rank runs and test whether the differences are significant."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from psgdsim.base.output.log import print_note
from psgdsim.cli import output
from psgdsim.cli.scenarios import AsJson, FoldersArgument, MetricOption

if TYPE_CHECKING:
    from psgdsim.report.compare.table import RankedTable


def compare(
    folders: FoldersArgument,
    *,
    target: Annotated[
        float | None, typer.Option(help="Compare the time to this test accuracy, or value of --metric.")
    ] = None,
    metric: MetricOption = None,
    target_loss: Annotated[float | None, typer.Option(help="Compare the time to this test loss.")] = None,
    best_of: Annotated[
        str | None,
        typer.Option(
            metavar="KEY", help="Compare each setting at its best value of a key, such as optimizer.learning_rate."
        ),
    ] = None,
    by: Annotated[
        str | None, typer.Option(metavar="KEY", help="Rank within each value of a key, such as topology.bandwidth.")
    ] = None,
    at: Annotated[
        str | None,
        typer.Option(metavar="BUDGET", help="Compare the last models within a time or a size, such as 1s or 10MB."),
    ] = None,
    form: Annotated[
        Literal["text", "markdown", "latex", "csv"], typer.Option("--format", help="The format of the table.")
    ] = "text",
    wide: Annotated[
        bool, typer.Option("--wide", help="Show all measures and settings, not only the main ones.")
    ] = False,
    grid: Annotated[
        bool, typer.Option("--grid", help="Show only the measure that ranks, with a column for each value of --by.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Rank runs, with confidence intervals.

    Runs that differ only in their seed form one row, with a 95 % confidence interval, or the range of two seeds.
    Separate several keys of --best-of or --by with commas. In --json, the p-value is called `chance`.
    """
    from psgdsim.report.compare.formats import as_table
    from psgdsim.report.compare.grid import ComparisonGrid
    from psgdsim.report.compare.groups import read_runs
    from psgdsim.report.compare.table import compare_runs
    from psgdsim.runs.results.summary import replace_nonfinite

    output.check_target(target, metric, "--metric")
    if as_json and form != "text":
        raise typer.BadParameter(f"expected either --json or a format; got both, with {form}", param_hint="'--format'")
    if grid and (as_json or wide):
        raise typer.BadParameter("expected neither --json nor --wide with it", param_hint="'--grid'")
    table = compare_runs(
        read_runs(folders), target=target, best_of=best_of, target_loss=target_loss, metric=metric, by=by, at=at
    )
    for warning in table.remarks:
        print_note(warning)
    if as_json:
        output.print_json(replace_nonfinite(_table_json(table)))
    elif grid:
        typer.echo(ComparisonGrid(replace(table, remarks=()), table.by).formatted(form))
    else:
        typer.echo(as_table(table, form, is_wide=wide, page=output.page()))


def _table_json(table: RankedTable) -> list[dict[str, object]]:
    return [
        {
            "settings": dict(row.settings),
            "runs": row.num,
            "measures": {name: measure._asdict() for name, measure in row.measures.items()},
            "chance": row.chance,
            "ranked": table.is_ranked(i),
        }
        for i, row in enumerate(table.rows)
    ]
