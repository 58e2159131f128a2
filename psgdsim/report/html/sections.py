"""The sections of a report: headline numbers, findings, plots, a table and the scenario."""

from __future__ import annotations

import html
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.base.wording import for_caller
from psgdsim.report.compare.brief import brief_runs
from psgdsim.report.compare.formats import as_cells, footnote
from psgdsim.report.compare.groups import Group, Reading, Run, groups, runs_of, without
from psgdsim.report.compare.ranking import RATE, Ranking
from psgdsim.report.compare.table import RankedTable, compare_runs
from psgdsim.report.explain.advice import Finding, findings
from psgdsim.report.html import answers, figures
from psgdsim.report.html.plot_style import MAX_CURVES, mark
from psgdsim.report.html.question import Question, is_condition, keys_in, swept_keys
from psgdsim.report.metrics import label_of, require_metric
from psgdsim.report.personal import is_personal, personal_warnings
from psgdsim.report.plots.colours import Style, styles_of
from psgdsim.report.plots.text import in_words, setting_in_words
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.identity import read_identity
from psgdsim.scenario.stored import scenario_data
from psgdsim.scenario.yaml.writer import as_yaml

Folder = str | os.PathLike[str]


def of_runs(reading: Reading, asked: Question) -> Iterator[str]:
    """Yield the sections of a report on one or more runs."""
    if asked.metric is not None:
        instead = for_caller("--metric train_loss", 'metric="train_loss"')
        require_metric([run.result for run in reading.runs], asked.metric, instead)
    if len(reading.runs) > 1:
        return _of_settings(reading, asked)
    run = reading.runs[0].result
    return of_run(run, reading.warnings if run.summary["status"] == "completed" else reading.provenance)


def of_run(run: StoredRun, warnings: Sequence[str] = ()) -> Iterator[str]:
    """Yield the sections of a report on one run, which may still be running."""
    summary = run.summary
    yield f"<p>{html.escape(_kind(summary))}</p>"
    yield _answers(answers.of_run(summary, is_personal=is_personal(run)))
    error = summary.get("error")
    yield from _list(
        [
            *([Finding(f"The run {summary['status']}: {error['message']}")] if error else []),
            *map(Finding, [*warnings, *personal_warnings([run], None)]),
            *(findings(groups([Run(run, {})])) if "seconds" in summary else []),
        ]
    )
    yield _plots(figures.of_run(run), "h2")
    yield from _scenario(run, "Scenario")


def _kind(summary: dict[str, Any]) -> str:
    how = "Simulated" if summary["mode"] == "sim" else "Run over TCP"
    num = summary.get("num_servers", 0)
    noun = "servers" if num > 1 else "server"
    servers = f" and {num} {noun}" if num else ""
    state = {"completed": "", "running": "; still running"} | {
        status: f"; {status} before its end" for status in ("stopped", "killed")
    }
    workers = f"{summary['world_size']} worker{'s' if summary['world_size'] > 1 else ''}"
    return f"{how} with {workers}{servers}{state.get(summary['status'], '; failed')}."


def of_overlay(found: Sequence[Group]) -> Iterator[str]:
    """Yield the plots of some settings or single runs, which may still be running."""
    shown = found[:MAX_CURVES]
    if len(shown) < len(found):
        yield f"<p>Only the first {len(shown)} of {len(found)} curves are shown.</p>"
    yield _plots(figures.of_overlay(shown), "h2", styles_of(shown))


def _of_settings(reading: Reading, asked: Question) -> Iterator[str]:
    """Yield the sections on several runs. The verdict is that of `compare`, whatever target the report chooses."""
    reading = brief_runs(reading, [*keys_in(asked.best_of or RATE), *keys_in(asked.by)])
    runs, timed = reading.runs, asked.completed(reading.runs)
    question = timed._replace(target=asked.target, metric=asked.metric)
    found = _compared(reading, question)
    by_time = found if timed == question else _compared(reading, timed)
    further = None if by_time.by == found.by else by_time
    if further is not None and timed.stops_runs(runs):  # `compare` also advises ranking by this target
        yield "<p>The runs stop at their target, so their final values do not rank them. By the time to the target:</p>"
        question, found, further = timed, further, found
    every = {frozenset(group.settings.items()): group for group in groups(runs)}
    ranked = [every[frozenset(row.settings.items())] for row in found.rows]
    guesses = timed.guesses(asked, runs, is_plan=reading.plan is not None)
    about = " ".join([f"{len(runs)} runs of {len(every)} settings.", *_about_seeds(found), *guesses])
    yield from _headline(found, ranked, question)
    yield f"<p class='about'>{html.escape(about)}</p>"
    yield from _list([*map(Finding, found.remarks), *findings(ranked)])
    among = runs_of(groups(runs), *keys_in(question.best_of), *found.within)  # all plots take their styles from these
    over = [*figures.against_epsilon(ranked, found.metric), *_over_settings(reading, timed, by_time, among)]
    yield from _curves(found, ranked, question, over, among)
    yield from _tables(reading, question, found, further)
    yield from _scenario(ranked[0].runs[0], "Scenario of the first row")


def _compared(reading: Reading, question: Question) -> RankedTable:
    return compare_runs(reading, question.target, question.best_of, metric=question.metric, by=question.by)


def _about_seeds(found: RankedTable) -> Iterator[str]:
    nums = {row.num for row in found.rows}
    if max(nums) > 2:
        yield "Numbers are means over the seeds."
    if 2 in nums:
        yield "Two seeds are shown as their range."


def _over_settings(
    reading: Reading, question: Question, found: RankedTable, among: Sequence[Run]
) -> list[figures.Plot]:
    if question.target is not None:
        label = f"time to {answers.target_text(found)} [s]"
    elif found.metric is not None:
        label = label_of(found.metric, [run.result for run in reading.runs])
    else:
        label = found.by
    ranking = Ranking(reading, found.metric, question.target)
    return list(figures.over_settings(ranking, keys_in(question.best_of), label, among))


def _tables(reading: Reading, question: Question, found: RankedTable, further: RankedTable | None) -> Iterator[str]:
    """Yield the table behind the verdict, and the `further` table with its additional warnings."""
    what = "Settings" if question.best_of else "All settings"
    yield f"<h2>{what}, the best first by {_measure_in_words(found)}</h2>{_cells(found)}"
    if question.best_of:
        whole = _compared(reading, question._replace(best_of=None))
        yield f"<details><summary>All {len(whole.rows)} settings</summary>{_cells(whole)}</details>"
    if further is not None:
        yield f"<h2>For information: by {_measure_in_words(further)}</h2>{_cells(further)}"
        yield from _list(Finding(remark) for remark in further.remarks if remark not in found.remarks)


def _measure_in_words(found: RankedTable) -> str:
    return html.escape(in_words(found.by.removesuffix(" [s]").replace("MB to ", "bytes to ")))


def _headline(found: RankedTable, ranked: Sequence[Group], question: Question) -> Iterator[str]:
    """Yield the verdict with its numbers, or a table of them with one row for each value of `by`."""
    names = [setting_in_words(Group(without(group.settings, found.within), ()).name) for group in ranked]
    keys = [key for key in swept_keys(runs_of(ranked)) if key not in keys_in(question.best_of)]
    if len(found.parts) > 1:
        numbers = [
            {what: number for number, what in answers.of_settings(found, answers.finalists(found, part))}
            for part in found.parts
        ]
        labels = list(dict.fromkeys(label for each in numbers for label in each))[:2]
        rows = [_row([*map(in_words, found.within), "result", *labels], "th")]
        for part, each in zip(found.parts, numbers, strict=True):
            values = [found.rows[part[0]].settings.get(key, "") for key in found.within]
            rows.append(_row([*values, answers.verdict(found, part, names), *(each.get(x, "") for x in labels)], "td"))
        yield f"<div class='wide'><table class='verdicts'>{''.join(rows)}</table></div>"
    elif answers.has_trade_off(found, found.parts[0]):
        yield f"<p class='verdict'>{html.escape(answers.verdict(found, found.parts[0], names))}</p>"
    elif keys and all(map(is_condition, keys)):
        yield f"<p class='verdict'>One method, over {html.escape(' and '.join(map(in_words, keys)))}.</p>"
        yield _answers(answers.of_settings(found, found.parts[0]))
    else:
        yield f"<p class='verdict'>{html.escape(answers.verdict(found, found.parts[0], names))}</p>"
        yield _answers(answers.of_settings(found, answers.finalists(found, found.parts[0])))


def _curves(
    found: RankedTable, ranked: Sequence[Group], question: Question, over: list[figures.Plot], among: Sequence[Run]
) -> Iterator[str]:
    """Yield plots over the swept keys, then of the best settings (the middle ranking's if not all fit)."""
    speedups = list(figures.speedups(runs_of(ranked, *keys_in(question.best_of)), among))
    if over or speedups:
        yield "<h2>Over the swept settings</h2>" + _plots([*over, *speedups], "h3")
    where = ""
    if len(ranked) > MAX_CURVES and len(found.parts) > 1:
        ranked = [ranked[i] for i in found.parts[len(found.parts) // 2]]
        where = " at " + setting_in_words(
            Group({key: ranked[0].settings.get(key, "") for key in found.within}, ()).name
        )
        ranked = groups(runs_of(ranked, *found.within))
    best = ranked[:MAX_CURVES]
    which = f"The best {len(best)} of {len(ranked)} settings" if len(best) < len(ranked) else "Progress"
    yield f"<h2>{html.escape(which + where)}</h2>"
    styles = styles_of(best, among)
    yield _plots(figures.of_settings(best, question.metric, styles), "h3", styles)


def _answers(found: Iterable[answers.Answer]) -> str:
    items = [f"<div><dt>{html.escape(what)}</dt><dd>{html.escape(number)}</dd></div>" for number, what in found]
    return f"<dl>{''.join(items)}</dl>"


def _list(found: Iterable[Finding]) -> Iterator[str]:
    visible = [(text, advice) for text, advice in found if not (isinstance(text, Diagnostic) and text.is_silenced)]
    items = [f"<li>{html.escape(text)} <i>{html.escape(advice)}</i></li>" for text, advice in visible]
    if items:
        yield f"<ul>{''.join(items)}</ul>"


def _plots(found: Iterable[figures.Plot], tag: str, styles: Mapping[str, Style] | None = None) -> str:
    """Return plots side by side, under their shared legend."""
    parts = [_legend(styles)]
    for heading, figure, own in found:
        data = f"<script type='application/json'>{figure.to_json()}</script>"  # in which plotly has escaped all markup
        parts.append(f"<section><{tag}>{heading}</{tag}>{_legend(own)}<figure></figure>{data}</section>")
    return f"<main>{''.join(parts)}</main>"


def _legend(styles: Mapping[str, Style] | None) -> str:
    buttons = [
        f"<button value='{html.escape(name)}'>{mark(style)} {html.escape(setting_in_words(name))}</button>"
        for name, style in (styles or {}).items()
    ]
    return f"<div class='legend'>{''.join(buttons)}</div>" if buttons else ""


def _scenario(run: StoredRun, heading: str) -> Iterator[str]:
    """Yield the keys that are not at their defaults, and the whole scenario folded below them."""
    whole = f"<pre>{html.escape((run.folder / 'scenario.yaml').read_text(encoding='utf-8'))}</pre>"
    if (identity := read_identity(run.folder)) is not None:
        keys = [key for key in scenario_data(run.folder) if key in identity.settings]
        text = "\n".join(f"{key}: {as_yaml(identity.settings[key])}" for key in keys)
        folded = f"<details><summary>With all defaults</summary>{whole}</details>"
        whole = f"<pre class='short'>{html.escape(text)}</pre>{folded}"
    yield f"<h2>{heading}</h2>{whole}"


def _cells(found: RankedTable) -> str:
    head, *rows = as_cells(found)
    parts = (f"<tbody>{''.join(_row(rows[i], 'td') for i in part)}</tbody>" for part in found.parts)
    note = f"<small>{html.escape(footnote(found))}</small>"
    return f"<div class='wide'><table><thead>{_row(head, 'th')}</thead>{''.join(parts)}</table>{note}</div>"


def _row(cells: Sequence[str], tag: str) -> str:
    return f"<tr>{''.join(f'<{tag}>{html.escape(cell)}</{tag}>' for cell in cells)}</tr>"
