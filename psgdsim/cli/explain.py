"""`psgdsim explain`: find a run's bottlenecks and predict the effect of other settings."""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from psgdsim.base.output.log import messages_to, print_note
from psgdsim.cli import output
from psgdsim.cli.scenarios import AsJson, PluginsOption, import_plugins

if TYPE_CHECKING:
    from psgdsim.report.explain import Explanation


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
    plugins: PluginsOption = None,
    as_json: AsJson = False,
) -> None:
    """Say what a run waited for: links, codecs or slow ranks.

    Also marks the critical path on the run's timeline, trace.json, which https://ui.perfetto.dev opens.
    A sweep's run gets that file now.
    """
    from psgdsim.report import explain as explanations

    import_plugins(plugins)
    if what_if:
        prediction = explanations.what_if(run, what_if)
        if as_json:
            output.print_json(prediction._asdict() | {"explanation": _explanation_json(prediction.explanation)})
            return
        output.show(f"with {', '.join(what_if)}, simulated:")
        typer.echo(prediction.text(output.page()))
        return
    from psgdsim.report.explain.timeline import mark_critical_path

    with messages_to(print_note, logging.WARNING):
        explanation = explanations.explain(run)
    with suppress(OSError):  # the run folder may be read-only
        mark_critical_path(run, explanation.marks)
    if as_json:
        output.print_json(_explanation_json(explanation))
        return
    output.show_result(explanation)


def _explanation_json(explanation: Explanation | None) -> dict[str, Any] | None:
    if explanation is None:
        return None
    fields = asdict(explanation)
    for key in ("marks", "folder", "subject", "is_full", "waits"):
        del fields[key]
    fields |= {"waits": [wait._asdict() for wait in explanation.waits]} if explanation.waits else {}
    return {**fields, "bounds": [bound._asdict() for bound in explanation.bounds]}
