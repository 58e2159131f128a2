"""`psgdsim explain`: find a run's bottlenecks and predict the effect of other settings."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from psgdsim.cli.scenarios import AsJson

if TYPE_CHECKING:
    from psgdsim.report.explain import Explanation, WhatIf

MAX_ROWS: Final = 5
"""The number of bottlenecks listed individually; the rest are summed."""


def explain(
    run: Annotated[Path, typer.Argument(metavar="RUN", help="A run folder.")],
    *,
    what_if: Annotated[
        list[str] | None,
        typer.Option(
            "--what-if",
            metavar="KEY=VALUE",
            help='Simulate the run again with another setting, such as topology.bandwidth="1 Gbit/s"; repeatable.',
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Say what a run waited for: links, codecs or slow ranks.

    Also marks it on the run's timeline, trace.json, which https://ui.perfetto.dev opens.
    """
    from psgdsim import load_run
    from psgdsim.cli.output import print_json
    from psgdsim.report import explain as explanations

    if what_if:
        found = explanations.what_if(run, what_if)
        if as_json:
            print_json(found._asdict() | {"explanation": _plain(found.explanation)})
            return
        _print_change(found, what_if)
        return
    from psgdsim.report.explain.timeline import mark

    explanation = explanations.explain(run)
    with suppress(OSError):  # the run folder may be read-only
        mark(run, explanation.marks)
    if as_json:
        print_json(_plain(explanation))
        return
    loaded = load_run(run)
    how = "simulated" if loaded.summary["mode"] == "sim" else "real"
    typer.echo(f"{loaded.summary['scenario']}, {how}: {explanation.rounds} steps in {explanation.seconds:.4g} s")
    _print_bounds(explanation)
    if explanation.limit is not None:
        typer.echo(explanation.limit.advice)


def _print_change(found: WhatIf, changes: list[str]) -> None:
    step, before = found.seconds / max(1, found.steps), found.seconds_before / max(1, found.steps_before)
    typer.echo(f"with {', '.join(changes)}, simulated:")
    change = f" ({100 * (step / before - 1):+.0f} %)" if before else ""
    typer.echo(f"a step takes {step:.4g} s instead of {before:.4g} s{change}")
    typer.echo(
        f"{found.steps} steps take {found.seconds:.4g} s; {found.steps_before} took {found.seconds_before:.4g} s"
    )
    if found.explanation is not None:
        _print_bounds(found.explanation)


def _print_bounds(explanation: Explanation) -> None:
    typer.echo("      share  steps dominated  cause")
    rows = [(bound.part, bound.rounds, bound.what) for bound in explanation.bounds[:MAX_ROWS]]
    if rest := explanation.bounds[MAX_ROWS:]:
        rows.append((sum(bound.part for bound in rest), sum(bound.rounds for bound in rest), "others"))
    for part, rounds, what in rows:
        typer.echo(f"{100 * part:9.0f} %  {rounds:>15}  {what}")


def _plain(explanation: Explanation | None) -> dict[str, Any] | None:
    if explanation is None:
        return None
    found = asdict(explanation)
    del found["marks"]
    return {**found, "bounds": [bound._asdict() for bound in explanation.bounds]}
