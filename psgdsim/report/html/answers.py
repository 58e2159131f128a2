"""The headline of a report: any winner that the seeds support, with convergence, time and bytes sent."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_list
from psgdsim.base.units import time_text
from psgdsim.core.metrics.workers import STATISTIC_SUFFIXES
from psgdsim.core.privacy import EPSILON_COLUMN
from psgdsim.report.compare.formats import mean_text, value_range
from psgdsim.report.compare.ranking import format_setting_names
from psgdsim.report.compare.statistics import Interval, is_significant
from psgdsim.report.compare.steps import STEP_TIME, UTILISATION
from psgdsim.report.compare.table import CLOSEST, SENT_TO, TIME_TO, RankedTable
from psgdsim.report.compare.ties import has_trade_off, tied_best_rows
from psgdsim.report.large_models import metric_label_suffix
from psgdsim.report.metrics import METRICS, metric_label
from psgdsim.report.personal import CLIENT_MEAN_COLUMNS
from psgdsim.report.units import bytes_text

_MAX_BUDGETS: Final = 8


class HeadlineNumber(NamedTuple):
    """A number with a unit, and a label."""

    number: str
    label: str


def run_headline(summary: Mapping[str, Any], *, is_personal: bool = False) -> Iterator[HeadlineNumber]:
    """Yield the headline numbers of one run, which may still be running."""
    metric = next((name for name in METRICS if summary["final"][name] is not None), None)
    owner = metric_label_suffix([summary])
    if metric is not None:
        client_mean = summary["final"].get(CLIENT_MEAN_COLUMNS.get(metric)) if is_personal else None
        value = summary["final"][metric] if client_mean is None else client_mean
        scope = "" if client_mean is None else " of the personal models"
        label = METRICS[metric] + scope + owner
        yield HeadlineNumber(f"{100 * value:.1f} %" if metric == "test_accuracy" else f"{value:.4g}", label)
    for name in summary.get("metrics", ()):
        if not name.endswith(STATISTIC_SUFFIXES) and summary["final"].get(name) is not None:
            yield HeadlineNumber(f"{summary['final'][name]:.4g}", name + owner)
    kind = "simulated time" if summary["mode"] == "sim" else "training time"
    time = summary["time_s"]
    yield HeadlineNumber(time_text(time) if time is not None and math.isfinite(time) else "unknown", kind)
    if (nbytes := summary["bytes"]["total"]) is not None:
        yield HeadlineNumber(bytes_text(nbytes), "sent by all ranks")
    yield HeadlineNumber(f"{summary['steps']:,}", "steps")
    if summary.get("efficiency") is not None:
        yield HeadlineNumber(mean_text("efficiency", Interval(summary["efficiency"], math.nan, 1)), "efficiency")


def verdict_text(table: RankedTable, part: Sequence[int], names: Sequence[str]) -> str:
    """Return the result of one ranking in a sentence, given the name of each row of the comparison."""
    first, name = table.rows[part[0]], names[part[0]]
    if has_trade_off(table, part):
        return _epsilon_verdict(table, part, names)
    if not first.measures[table.by].num:
        has_closest = CLOSEST in first.measures and first.measures[CLOSEST].num
        return f"No setting reached the target; {name} came closest." if has_closest else "No setting has a result."
    if len(part) == 1:
        return f"There is one setting{'' if name == 'all' else f': {name}'}."
    if reason := _unranked_verdict(table, part, names):
        return reason
    return _single_seed_verdict(table, part, names) if first.num == 1 else _multi_seed_verdict(table, part, names)


def _unranked_verdict(table: RankedTable, part: Sequence[int], names: Sequence[str]) -> str | None:
    """Return why a ranking has no winner, if some of its rows cannot be ranked."""
    name = names[part[0]]
    if untimed := [names[i] for i in part if table.untimed[i]]:
        return f"No winner, because the emulation fell behind: {format_setting_names(untimed)}."
    if unresolved := [names[i] for i in part if table.unresolved[i]]:
        return f"Evaluations are too rare to rank: {format_setting_names([name, *unresolved])}."
    if untuned := [names[i] for i in part if table.untuned[i]]:
        return f"No winner at one learning rate; tune it for each: {format_setting_names([name, *untuned])}."
    return None


def _epsilon_verdict(table: RankedTable, part: Sequence[int], names: Sequence[str]) -> str:
    def epsilon(row: int) -> float:
        measure = table.rows[row].measures[EPSILON_COLUMN]
        return measure.mean if measure.num else math.inf

    def result(row: int) -> str:
        measure = table.rows[row].measures[table.by]
        price = f"at {epsilon(row):.3g}" if math.isfinite(epsilon(row)) else "without privacy"
        return f"{mean_text(table.by, measure) if measure.num else 'none'} {price} ({names[row]})"

    title = table.by.removesuffix(" [s]").replace("_", " ").capitalize()
    return f"{title} against epsilon: {format_list([*map(result, sorted(part, key=epsilon))], _MAX_BUDGETS, '; ')}."


def _single_seed_verdict(table: RankedTable, part: Sequence[int], names: Sequence[str]) -> str:
    means = {i: table.rows[i].measures[table.by].mean for i in part}
    equal = [names[i] for i in part if math.isclose(means[i], means[part[0]])]
    if len(equal) > 1:
        return f"Equal with one seed: {format_setting_names(equal)}."
    return f"The best result is that of {names[part[0]]}, but with only one seed its lead may be chance."


def _multi_seed_verdict(table: RankedTable, part: Sequence[int], names: Sequence[str]) -> str:
    first, name = table.rows[part[0]], names[part[0]]
    num = first.measures[table.by].num
    if num < first.num:
        return f"No clear winner: {name} ranks first, but only {num} of its {first.num} seeds have a result."
    if better := [names[i] for i in part if _is_better_but_unfinished(table, i)]:
        return (
            f"No clear winner: {name} is worse than {format_setting_names(better)}, of which some runs have not "
            "finished."
        )
    close = [names[i] for i in tied_best_rows(table, part)]
    return f"The best is {name}." if len(close) == 1 else f"Too close to call: {format_setting_names(close)}."


def _is_better_but_unfinished(table: RankedTable, row: int) -> bool:
    """Whether a row ranks behind the first row only because of failed or unfinished runs."""
    return bool(table.unfinished[row]) and is_significant(table.rows[row].chance) and not table.behind[row]


def comparison_headline(table: RankedTable, rows: Sequence[int]) -> Iterator[HeadlineNumber]:
    """Yield the headline numbers of the given rows: the range of the means, or of both of two seeds."""
    owner = f" of {table.metrics_of}" if table.metrics_of else ""
    labels = {
        table.by: table.by.replace("rows/s", "samples per second") + owner + (table.at and f" at {table.at}"),
        "time [s]": "until then" if table.at else "for all steps",
        "sent [MB]": "sent by all ranks",
    }
    if STEP_TIME in table.rows[0].measures:
        labels = {table.by: labels[table.by], STEP_TIME: "per step", UTILISATION: UTILISATION}
        labels["sent [MB]"] = "sent by all ranks"
    if CLOSEST in table.rows[0].measures:
        time, nbytes = (
            next(name for name in table.rows[0].measures if name.startswith(prefix)) for prefix in (TIME_TO, SENT_TO)
        )
        labels = {time: f"to {target_text(table)}", nbytes: "sent until then"}
        if table.metric not in CLIENT_MEAN_COLUMNS.values():
            labels["test accuracy"] = f"final test accuracy{owner}"
    if "efficiency" in table.rows[0].measures:
        labels["efficiency"] = "efficiency"
    for name, label in labels.items():
        values = [end for i in rows if (stats := table.rows[i].measures[name]).num for end in value_range(stats)]
        if values:
            ends = (mean_text(name, Interval(end, math.nan, 1)) for end in (min(values), max(values)))
            yield HeadlineNumber(" to ".join(dict.fromkeys(ends)), label)


def target_text(table: RankedTable) -> str:
    """Return the target of a comparison in words."""
    value, owner = table.by.removesuffix(" [s]").split()[-1], f" of {table.metrics_of}" if table.metrics_of else ""
    if table.metric == "test_accuracy":
        return f"{100 * float(value):g} % test accuracy{owner}"
    return f"{metric_label(str(table.metric))} {value}{owner}"
