"""The sections of a report: headline numbers, findings, plots, a table and the scenario."""

from __future__ import annotations

import html
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from psgdsim.base.errors import format_count
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.wording import cli_or_python
from psgdsim.report.compare.brief import shorten_run_labels
from psgdsim.report.compare.formats import as_cells, asterisk_footnote
from psgdsim.report.compare.groups import LabelledRun, LoadedRuns, SeedGroup, group_runs, ungroup_runs, without_keys
from psgdsim.report.compare.ranking import LEARNING_RATE_KEY, GroupRanking
from psgdsim.report.compare.table import SENT_TO, RankedTable, compare_runs, default_target
from psgdsim.report.compare.ties import has_trade_off, tied_best_rows
from psgdsim.report.explain.advice import ReportFinding, collect_findings
from psgdsim.report.html import answers, figures
from psgdsim.report.html.plot_style import MAX_CURVES, legend_symbol
from psgdsim.report.html.question import ReportOptions, is_condition, split_keys, swept_keys
from psgdsim.report.metrics import metric_label, require_metric
from psgdsim.report.personal import is_personal, personal_warnings
from psgdsim.report.plots.colours import Style, group_styles
from psgdsim.report.plots.text import keys_in_words, setting_in_words
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.identity import read_identity
from psgdsim.scenario.stored import scenario_data
from psgdsim.scenario.yaml.writer import as_yaml

Folder = str | os.PathLike[str]


def report_sections(reading: LoadedRuns, asked: ReportOptions) -> Iterator[str]:
    """Yield the sections of a report on one or more runs."""
    if asked.metric is not None:
        instead = cli_or_python("--metric train_loss", 'metric="train_loss"')
        require_metric([run.result for run in reading.runs], asked.metric, instead)
    if len(reading.runs) > 1:
        return _comparison_sections(reading, asked)
    run = reading.runs[0].result
    return run_sections(run, reading.warnings if run.summary["status"] == "completed" else reading.provenance)


def run_sections(run: StoredRun, warnings: Sequence[str] = ()) -> Iterator[str]:
    """Yield the sections of a report on one run, which may still be running."""
    summary = run.summary
    yield f"<p>{html.escape(_describe_run(summary))}</p>"
    yield _numbers_html(answers.run_headline(summary, is_personal=is_personal(run)))
    error = summary.get("error")
    yield from _findings_html(
        [
            *([ReportFinding(f"The run {summary['status']}: {error['message']}")] if error else []),
            *map(ReportFinding, [*warnings, *personal_warnings([run], None)]),
            *(collect_findings(group_runs([LabelledRun(run, {})])) if "seconds" in summary else []),
        ]
    )
    yield _plots_html(figures.run_plots(run), "h2")
    yield from _scenario_html(run, "Scenario")


def _describe_run(summary: dict[str, Any]) -> str:
    mode = "Simulated" if summary["mode"] == "sim" else "Run over TCP"
    num = summary.get("num_servers", 0)
    servers = f" and {format_count(num, 'server')}" if num else ""
    state = {"completed": "", "running": "; still running"} | {
        status: f"; {status} before its end" for status in ("stopped", "killed")
    }
    workers = format_count(summary["world_size"], "worker")
    return f"{mode} with {workers}{servers}{state.get(summary['status'], '; failed')}."


def overlay_sections(seed_groups: Sequence[SeedGroup]) -> Iterator[str]:
    """Yield the plots of the given settings or single runs, which may still be running."""
    shown = seed_groups[:MAX_CURVES]
    if len(shown) < len(seed_groups):
        yield f"<p>Only the first {len(shown)} of {len(seed_groups)} curves are shown.</p>"
    yield _plots_html(figures.overlay_plots(shown), "h2", group_styles(shown))


def _comparison_sections(reading: LoadedRuns, asked: ReportOptions) -> Iterator[str]:
    """Yield the sections on several runs. The verdict matches `compare`, whatever target the report chooses."""
    reading = shorten_run_labels(reading, [*split_keys(asked.best_of or LEARNING_RATE_KEY), *split_keys(asked.by)])
    runs, timed = reading.runs, asked.with_defaults(reading.runs)
    metric, target = default_target(reading, asked.metric, asked.target)
    question = timed._replace(target=target, metric=metric)
    table = _rank_runs(reading, question)
    by_time = table if timed == question else _rank_runs(reading, timed)
    further = None if by_time.by == table.by else by_time
    by_settings = {frozenset(group.settings.items()): group for group in group_runs(runs)}
    ranked = [by_settings[frozenset(row.settings.items())] for row in table.rows]
    guesses = timed.describe_defaults(asked, runs, is_plan=reading.plan is not None)
    about = " ".join([f"{len(runs)} runs of {len(by_settings)} settings.", *_seed_notes(table), *guesses])
    yield from _headline_html(table, ranked, question)
    yield f"<p class='about'>{html.escape(about)}</p>"
    yield from _findings_html([*map(ReportFinding, table.remarks), *collect_findings(ranked)])
    # All plots take their styles from these runs.
    among = ungroup_runs(group_runs(runs), *split_keys(question.best_of), *table.within)
    over = [*figures.epsilon_plots(ranked, table.metric), *_swept_key_plots(reading, timed, by_time, among)]
    yield from _plot_sections(table, ranked, question, over, among)
    yield from _ranking_html(reading, question, table, further)
    yield from _scenario_html(ranked[0].runs[0], "Scenario of the first row")


def _rank_runs(reading: LoadedRuns, question: ReportOptions) -> RankedTable:
    return compare_runs(reading, question.target, question.best_of, metric=question.metric, by=question.by)


def _seed_notes(table: RankedTable) -> Iterator[str]:
    nums = {row.num for row in table.rows}
    if max(nums) > 2:
        yield "Numbers are means over the seeds."
    if 2 in nums:
        yield "Two seeds are shown as their range."


def _swept_key_plots(
    reading: LoadedRuns, question: ReportOptions, table: RankedTable, among: Sequence[LabelledRun]
) -> list[figures.ReportPlot]:
    if question.target is not None:
        label = f"time to {answers.target_text(table)} [s]"
    elif table.metric is not None:
        label = metric_label(table.metric, [run.result for run in reading.runs])
    else:
        label = table.by
    ranking = GroupRanking(reading, table.metric, question.target)
    return list(figures.swept_key_plots(ranking, split_keys(question.best_of), label, among))


def _ranking_html(
    reading: LoadedRuns, question: ReportOptions, table: RankedTable, further: RankedTable | None
) -> Iterator[str]:
    """Yield the table behind the verdict, and the `further` table with its additional warnings."""
    heading = "Settings" if question.best_of else "All settings"
    yield f"<h2>{heading}, the best first by {_measure_in_words(table)}</h2>{_table_html(table)}"
    if question.best_of:
        whole = _rank_runs(reading, question._replace(best_of=None))
        yield f"<details><summary>All {len(whole.rows)} settings</summary>{_table_html(whole)}</details>"
    if further is not None:
        yield f"<h2>For information: by {_measure_in_words(further)}</h2>{_table_html(further)}"
        yield from _findings_html(ReportFinding(remark) for remark in further.remarks if remark not in table.remarks)


def _measure_in_words(table: RankedTable) -> str:
    return html.escape(
        keys_in_words(table.by.removesuffix(" [s]").replace(SENT_TO, "bytes to ")) + (table.at and f" at {table.at}")
    )


def _headline_html(table: RankedTable, ranked: Sequence[SeedGroup], question: ReportOptions) -> Iterator[str]:
    """Yield the verdict with the headline numbers, or a table with one verdict for each value of `by`."""
    names = [setting_in_words(SeedGroup(without_keys(group.settings, table.within), ()).name) for group in ranked]
    keys = [key for key in swept_keys(ungroup_runs(ranked)) if key not in split_keys(question.best_of)]
    if len(table.parts) > 1:
        numbers = [
            {label: number for number, label in answers.comparison_headline(table, tied_best_rows(table, part))}
            for part in table.parts
        ]
        labels = list(dict.fromkeys(label for cells in numbers for label in cells))[:2]
        rows = [_row_html([*map(keys_in_words, table.within), "result", *labels], "th")]
        for part, cells in zip(table.parts, numbers, strict=True):
            values = [table.rows[part[0]].settings.get(key, "") for key in table.within]
            rows.append(
                _row_html(
                    [*values, answers.verdict_text(table, part, names), *(cells.get(x, "") for x in labels)], "td"
                )
            )
        yield f"<div class='wide'><table class='verdicts'>{''.join(rows)}</table></div>"
    elif has_trade_off(table, table.parts[0]):
        yield f"<p class='verdict'>{html.escape(answers.verdict_text(table, table.parts[0], names))}</p>"
    elif keys and all(map(is_condition, keys)):
        yield f"<p class='verdict'>One method, over {html.escape(' and '.join(map(keys_in_words, keys)))}.</p>"
        yield _numbers_html(answers.comparison_headline(table, table.parts[0]))
    else:
        yield f"<p class='verdict'>{html.escape(answers.verdict_text(table, table.parts[0], names))}</p>"
        yield _numbers_html(answers.comparison_headline(table, tied_best_rows(table, table.parts[0])))


def _plot_sections(
    table: RankedTable,
    ranked: Sequence[SeedGroup],
    question: ReportOptions,
    over: list[figures.ReportPlot],
    among: Sequence[LabelledRun],
) -> Iterator[str]:
    """Yield plots over the swept keys, then of the best settings (the middle ranking's if not all fit)."""
    speedups = list(figures.speedup_plots(ungroup_runs(ranked, *split_keys(question.best_of)), among))
    if over or speedups:
        yield "<h2>Over the swept settings</h2>" + _plots_html([*over, *speedups], "h3")
    where = ""
    if len(ranked) > MAX_CURVES and len(table.parts) > 1:
        ranked = [ranked[i] for i in table.parts[len(table.parts) // 2]]
        where = " at " + setting_in_words(
            SeedGroup({key: ranked[0].settings.get(key, "") for key in table.within}, ()).name
        )
        ranked = group_runs(ungroup_runs(ranked, *table.within))
    best = ranked[:MAX_CURVES]
    which = f"The best {len(best)} of {len(ranked)} settings" if len(best) < len(ranked) else "Progress"
    yield f"<h2>{html.escape(which + where)}</h2>"
    styles = group_styles(best, among)
    yield _plots_html(figures.comparison_plots(best, question.metric, styles), "h3", styles)


def _numbers_html(numbers: Iterable[answers.HeadlineNumber]) -> str:
    items = [f"<div><dt>{html.escape(label)}</dt><dd>{html.escape(number)}</dd></div>" for number, label in numbers]
    return f"<dl>{''.join(items)}</dl>"


def _findings_html(entries: Iterable[ReportFinding]) -> Iterator[str]:
    visible = [(text, advice) for text, advice in entries if not (isinstance(text, Diagnostic) and text.is_silenced)]
    items = [f"<li>{html.escape(text)} <i>{html.escape(advice)}</i></li>" for text, advice in visible]
    if items:
        yield f"<ul>{''.join(items)}</ul>"


def _plots_html(plots: Iterable[figures.ReportPlot], tag: str, styles: Mapping[str, Style] | None = None) -> str:
    """Return plots side by side, under a shared legend."""
    parts = [_legend_html(styles)]
    for heading, figure, legend in plots:
        data = f"<script type='application/json'>{figure.to_json()}</script>"  # in which plotly has escaped all markup
        parts.append(f"<section><{tag}>{heading}</{tag}>{_legend_html(legend)}<figure></figure>{data}</section>")
    return f"<main>{''.join(parts)}</main>"


def _legend_html(styles: Mapping[str, Style] | None) -> str:
    buttons = [
        f"<button value='{html.escape(name)}'>{legend_symbol(style)} {html.escape(setting_in_words(name))}</button>"
        for name, style in (styles or {}).items()
    ]
    return f"<div class='legend'>{''.join(buttons)}</div>" if buttons else ""


def _scenario_html(run: StoredRun, heading: str) -> Iterator[str]:
    """Yield the non-default keys, followed by the whole scenario in a collapsed section."""
    whole = f"<pre>{html.escape((run.folder / 'scenario.yaml').read_text(encoding='utf-8'))}</pre>"
    if (identity := read_identity(run.folder)) is not None:
        keys = [key for key in scenario_data(run.folder) if key in identity.settings]
        text = "\n".join(f"{key}: {as_yaml(identity.settings[key])}" for key in keys)
        folded = f"<details><summary>With all defaults</summary>{whole}</details>"
        whole = f"<pre class='short'>{html.escape(text)}</pre>{folded}"
    yield f"<h2>{heading}</h2>{whole}"


def _table_html(table: RankedTable) -> str:
    head, *rows = as_cells(table)
    parts = (f"<tbody>{''.join(_row_html(rows[i], 'td') for i in part)}</tbody>" for part in table.parts)
    note = f"<small>{html.escape(asterisk_footnote(table))}</small>"
    return f"<div class='wide'><table><thead>{_row_html(head, 'th')}</thead>{''.join(parts)}</table>{note}</div>"


def _row_html(cells: Sequence[str], tag: str) -> str:
    return f"<tr>{''.join(f'<{tag}>{html.escape(cell)}</{tag}>' for cell in cells)}</tr>"
