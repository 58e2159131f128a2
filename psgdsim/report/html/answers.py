"""The headline of a report: the winner, if the seeds support one, and its convergence, time and bytes sent."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import listed
from psgdsim.base.units import time_text
from psgdsim.core.metrics.workers import SUFFIXES
from psgdsim.core.privacy import EPSILON
from psgdsim.report.compare.formats import extent, mean_text
from psgdsim.report.compare.privacy import is_trade_off
from psgdsim.report.compare.ranking import some_settings
from psgdsim.report.compare.statistics import Interval, is_significant
from psgdsim.report.compare.steps import STEP, UTILISATION
from psgdsim.report.compare.table import CLOSEST, RankedTable
from psgdsim.report.large_models import whose
from psgdsim.report.metrics import METRICS, label_of
from psgdsim.report.personal import OF_CLIENTS
from psgdsim.report.units import bytes_text

_MAX_BUDGETS: Final = 8


class Answer(NamedTuple):
    """A number with its unit, and its label."""

    number: str
    what: str


def of_run(summary: Mapping[str, Any], *, is_personal: bool = False) -> Iterator[Answer]:
    """Yield the headline numbers of one run, which may still be running."""
    metric = next((name for name in METRICS if summary["final"][name] is not None), None)
    owner = whose([summary])
    if metric is not None:
        of_clients = summary["final"].get(OF_CLIENTS.get(metric)) if is_personal else None
        value = summary["final"][metric] if of_clients is None else of_clients
        scope = "" if of_clients is None else " of the personal models"
        label = METRICS[metric] + scope + owner
        yield Answer(f"{100 * value:.1f} %" if metric == "test_accuracy" else f"{value:.4g}", label)
    for name in summary.get("metrics", ()):
        if not name.endswith(SUFFIXES) and summary["final"].get(name) is not None:
            yield Answer(f"{summary['final'][name]:.4g}", name + owner)
    kind = "simulated time" if summary["mode"] == "sim" else "training time"
    time = summary["time_s"]
    yield Answer(time_text(time) if time is not None and math.isfinite(time) else "unknown", kind)
    yield Answer(bytes_text(summary["bytes"]["total"]), "sent by all ranks")
    yield Answer(f"{summary['steps']:,}", "steps")
    if summary.get("efficiency") is not None:
        yield Answer(mean_text("efficiency", Interval(summary["efficiency"], math.nan, 1)), "efficiency")


def finalists(found: RankedTable, part: Sequence[int]) -> list[int]:
    """Return the rows of a ranking that are tied with the first row, given the seeds and the evaluation interval.

    If the first row has one seed, rows are tied only because of rare evaluations.
    """
    first = found.rows[part[0]]
    has_seeds = first.num > 1 and first.measures[found.by].num
    return [i for i in part if i == part[0] or found.unresolved[i] or (has_seeds and not found.behind[i])]


def verdict(found: RankedTable, part: Sequence[int], names: Sequence[str]) -> str:
    """Return the result of one ranking in a sentence, given the name of each row of the comparison."""
    first, name = found.rows[part[0]], names[part[0]]
    if has_trade_off(found, part):
        return _against_epsilon(found, part, names)
    if not first.measures[found.by].num:
        has_closest = CLOSEST in first.measures and first.measures[CLOSEST].num
        return f"No setting reached the target; {name} came closest." if has_closest else "No setting has a result."
    if len(part) == 1:
        return f"There is one setting{'' if name == 'all' else f': {name}'}."
    if unresolved := [names[i] for i in part if found.unresolved[i]]:
        return f"Evaluations are too rare to rank: {some_settings([name, *unresolved])}."
    return _of_one_seed(found, part, names) if first.num == 1 else _of_seeds(found, part, names)


def has_trade_off(found: RankedTable, part: Sequence[int]) -> bool:
    """Whether the rows of a ranking spend different epsilons."""
    return EPSILON in found.rows[0].measures and is_trade_off(found.rows[i].measures[EPSILON].mean for i in part)


def _against_epsilon(found: RankedTable, part: Sequence[int], names: Sequence[str]) -> str:
    def epsilon(row: int) -> float:
        measure = found.rows[row].measures[EPSILON]
        return measure.mean if measure.num else math.inf

    def result(row: int) -> str:
        measure = found.rows[row].measures[found.by]
        price = f"at {epsilon(row):.3g}" if math.isfinite(epsilon(row)) else "without privacy"
        return f"{mean_text(found.by, measure) if measure.num else 'none'} {price} ({names[row]})"

    what = found.by.removesuffix(" [s]").replace("_", " ").capitalize()
    return f"{what} against epsilon: {listed([*map(result, sorted(part, key=epsilon))], _MAX_BUDGETS, '; ')}."


def _of_one_seed(found: RankedTable, part: Sequence[int], names: Sequence[str]) -> str:
    means = {i: found.rows[i].measures[found.by].mean for i in part}
    equal = [names[i] for i in part if math.isclose(means[i], means[part[0]])]
    if len(equal) > 1:
        return f"Equal with one seed: {some_settings(equal)}."
    return f"The best result is that of {names[part[0]]}, but with only one seed its lead may be chance."


def _of_seeds(found: RankedTable, part: Sequence[int], names: Sequence[str]) -> str:
    first, name = found.rows[part[0]], names[part[0]]
    num = first.measures[found.by].num
    if num < first.num:
        return f"No clear winner: {name} ranks first, but only {num} of its {first.num} seeds have a result."
    if better := [names[i] for i in part if _is_better_but_unfinished(found, i)]:
        return f"No clear winner: {name} is worse than {some_settings(better)}, of which some runs have not finished."
    close = [names[i] for i in finalists(found, part)]
    return f"The best is {name}." if len(close) == 1 else f"Too close to call: {some_settings(close)}."


def _is_better_but_unfinished(found: RankedTable, row: int) -> bool:
    """Whether a row ranks behind the first only because some of its runs have failed or not ended."""
    return bool(found.unfinished[row]) and is_significant(found.rows[row].chance) and not found.behind[row]


def of_settings(found: RankedTable, rows: Sequence[int]) -> Iterator[Answer]:
    """Yield the headline numbers of the given rows: the range of the means, or of both of two seeds."""
    owner = f" of {found.metrics_of}" if found.metrics_of else ""
    labels = {
        found.by: found.by.replace("rows/s", "samples per second") + owner,
        "time [s]": "for all steps",
        "sent [MB]": "sent by all ranks",
    }
    if STEP in found.rows[0].measures:
        labels = {found.by: labels[found.by], STEP: "per step", UTILISATION: UTILISATION}
        labels["sent [MB]"] = "sent by all ranks"
    if CLOSEST in found.rows[0].measures:
        time, nbytes = (next(x for x in found.rows[0].measures if x.startswith(f"{of} to ")) for of in ("time", "MB"))
        labels = {time: f"to {target_text(found)}", nbytes: "sent until then"}
        if found.metric not in OF_CLIENTS.values():
            labels["test accuracy"] = f"final test accuracy{owner}"
    if "efficiency" in found.rows[0].measures:
        labels["efficiency"] = "efficiency"
    for name, label in labels.items():
        values = [end for i in rows if (each := found.rows[i].measures[name]).num for end in extent(each)]
        if values:
            ends = (mean_text(name, Interval(end, math.nan, 1)) for end in (min(values), max(values)))
            yield Answer(" to ".join(dict.fromkeys(ends)), label)


def target_text(found: RankedTable) -> str:
    """Return the target of a comparison in words."""
    value, owner = found.by.removesuffix(" [s]").split()[-1], f" of {found.metrics_of}" if found.metrics_of else ""
    if found.metric == "test_accuracy":
        return f"{100 * float(value):g} % test accuracy{owner}"
    return f"{label_of(str(found.metric))} {value}{owner}"
