"""Self-contained HTML pages with plotly embedded."""

from __future__ import annotations

import html
import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from psgdsim.base.errors import explain_os_error
from psgdsim.report.compare.budgets import ComparisonBudget
from psgdsim.report.compare.groups import Source, read_runs, source_folders
from psgdsim.report.compare.table import inherited_budget, resolve_options
from psgdsim.report.html import scripts, sections
from psgdsim.report.html.question import ReportOptions
from psgdsim.report.html.style import STYLE
from psgdsim.runs.results.outputs import SIGNATURE, check_output, write_output
from psgdsim.scenario.keywords import explains_keywords


@explains_keywords
def save_report(
    *folders: Source,
    out: str | os.PathLike[str],
    target: float | None = None,
    title: str | None = None,
    metric: str | None = None,
    best_of: str | None = None,
    by: str | None = None,
) -> Path:
    """Write an HTML report on runs and sweeps, with interactive plots; the page works offline.

    Args:
        folders: runs, sweeps and plans, as results, as folders, or as lists of either.
        out: the page to write.
        target: a test accuracy, as in `compare`. If omitted, the report also shows the time to the scenario's target,
            or else to 95 % of the best final accuracy, in whole percent.
        title: the heading; by default the name of the scenario, or of the first folder if there are several scenarios.
        metric: the metric to use instead of the test accuracy, as in `compare`.
        best_of: as in `compare`; by default the learning rate, if swept for several methods.
        by: as in `compare`; by default the swept keys that describe the machines, such as the bandwidth.

    Returns:
        The page.

    Raises:
        PsgdsimError: there is no run that completed.
    """
    check_output(out)
    question = ReportOptions(*resolve_options(folders, (target, metric, best_of, by)))
    text, page = page_text(source_folders(folders), question, title, inherited_budget(folders)), Path(out)
    with explain_os_error(f"{page}: cannot be written"):
        write_output(page, text)
    return page


def page_text(
    folders: Sequence[sections.Folder],
    question: ReportOptions | None = None,
    title: str | None = None,
    budget: ComparisonBudget | None = None,
) -> str:
    """Return the page that `save_report` writes."""
    reading = read_runs(folders).log_provenance()._replace(budget=budget)
    names = {str(run.result.summary["scenario"]) for run in reading.runs}
    heading = title or (names.pop() if len(names) == 1 else Path(folders[0]).resolve().name)
    content = [f"<h1>{html.escape(heading)}</h1>", *sections.report_sections(reading, question or ReportOptions())]
    return html_document(heading, content, f"<script>{plotly_source()}{scripts.DRAW_JS}</script>")


def html_document(heading: str, content: Iterable[str], head: str) -> str:
    """Return a page with the HTML of `content` and the scripts in `head`; the heading is plain text."""
    parts = [
        "<!doctype html>",
        f'<html lang="en"><head><meta charset="utf-8"><meta name="generator" content="{SIGNATURE}">',
        f"<title>{html.escape(heading)}</title>",
        '<meta name="viewport" content="width=device-width, initial-scale=1">',
        f"<style>{STYLE}</style>{head}</head><body>",
        *content,
        "</body></html>",
    ]
    return "\n".join(parts)


def plotly_source() -> str:
    """Return the source of plotly.js."""
    from plotly.offline import get_plotlyjs

    return str(get_plotlyjs())
