"""`psgdsim compare`: which is better, and is it chance?"""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

if TYPE_CHECKING:
    from psgdsim.comparisons import Comparison


def compare(
    folders: Annotated[list[Path], typer.Argument(metavar="FOLDER...", help="Run folders and folders of sweeps.")],
    *,
    target: Annotated[float | None, typer.Option(min=0, max=1, help="Compare the time to this test accuracy.")] = None,
    target_loss: Annotated[float | None, typer.Option(help="Compare the time to this test loss.")] = None,
    best_of: Annotated[
        str | None,
        typer.Option(
            metavar="KEY", help="Compare each setting at its best value of a key, such as optimizer.learning_rate."
        ),
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print the result as JSON only.")] = False,
) -> None:
    """Rank runs, with confidence intervals.

    Runs that differ only in their seed are one row, with a margin of 95 % confidence.
    """
    from psgdsim.cli.output import print_json
    from psgdsim.comparisons import compare as compare_runs
    from psgdsim.comparisons.rows import as_cells

    found = compare_runs(*folders, target=target, best_of=best_of, target_loss=target_loss)
    for remark in found.remarks:
        typer.echo(f"note: {remark}", err=True)
    if as_json:
        print_json(_plain(found))
        return
    typer.echo("\n".join(_aligned(as_cells(found))))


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


def _aligned(lines: Sequence[Sequence[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return ["  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip() for line in lines]
