"""`psgdsim compare`: rank runs and test whether their differences are significant."""

from __future__ import annotations

import math
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

if TYPE_CHECKING:
    from psgdsim.report.compare.table import Comparison


class Format(StrEnum):
    """The formats of the table."""

    TEXT = "text"
    MARKDOWN = "markdown"
    LATEX = "latex"
    CSV = "csv"


def compare(
    folders: Annotated[list[Path], typer.Argument(metavar="FOLDER...", help="Run folders and folders of sweeps.")],
    *,
    target: Annotated[
        float | None, typer.Option(help="Compare the time to this test accuracy, or value of --metric.")
    ] = None,
    metric: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="A column of evals.csv or steps.csv, instead of the test accuracy."),
    ] = None,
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
    form: Annotated[Format, typer.Option("--format", help="The format of the table.")] = Format.TEXT,
    wide: Annotated[
        bool, typer.Option("--wide", help="Show all measures, not only those that fit 100 columns.")
    ] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print the result as JSON only.")] = False,
) -> None:
    """Rank runs, with confidence intervals.

    Runs that differ only in their seed form one row, with a 95 % confidence interval.
    """
    from psgdsim.cli.output import check_target, print_json
    from psgdsim.report.compare.formats import as_table
    from psgdsim.report.compare.groups import read
    from psgdsim.report.compare.table import compare_runs

    check_target(target, metric, "--metric")
    if as_json and form != Format.TEXT:
        raise typer.BadParameter(f"expected either --json or a format; got both, with {form}", param_hint="'--format'")
    found = compare_runs(read(folders), target=target, best_of=best_of, target_loss=target_loss, metric=metric, by=by)
    for warning in found.remarks:
        typer.echo(f"note: {warning}", err=True)
    if as_json:
        print_json(_plain(found))
        return
    typer.echo(as_table(found, form.value, is_wide=wide))


def _plain(found: Comparison) -> list[dict[str, object]]:
    return [
        {
            "settings": dict(row.settings),
            "runs": row.num,
            "measures": {
                name: {key: _finite(value) for key, value in each._asdict().items()}
                for name, each in row.measures.items()
            },
            "chance": _finite(row.chance),
        }
        for row in found.rows
    ]


def _finite(value: float) -> float | None:
    return value if math.isfinite(value) else None
