"""Compare runs: a row for each setting, the best first."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from psgdsim.comparisons.groups import SIZE, Group, Run, groups, read_runs
from psgdsim.comparisons.measures import MEASURES, Interval, chance, interval, rate, until
from psgdsim.errors import PsgdsimError, nearest
from psgdsim.report.plots import LOSSES, METRICS, first_metric, require_metric
from psgdsim.results import RunResult
from psgdsim.results.frames import data_frame
from psgdsim.scenario.yaml_scalars import scalar

if TYPE_CHECKING:
    import pandas as pd

Measure = Callable[[RunResult], float]

ENDS: Final = ("", " ±", " runs")
"""What the names of a measure's columns end with in a data frame."""


class Row(NamedTuple):
    """What came of one setting.

    Args:
        settings: what tells it from the others.
        num: how many runs there are, of different seeds.
        measures: name -> mean and margin; `num` of them is smaller where some runs do not have it, such as the time to
            an accuracy that they never reach.
        chance: how likely runs differ as much from the best row, in what rows are ordered by, if nothing but chance
            makes them differ; NaN if that cannot be said.
    """

    settings: Mapping[str, str]
    num: int
    measures: Mapping[str, Interval]
    chance: float


@dataclass(frozen=True)
class Comparison:
    """Rows, the best first.

    Attributes:
        rows: one for each setting.
        by: the measure that they are ordered by.
        remarks: why the comparison may be unfair, a line each.
    """

    rows: tuple[Row, ...]
    by: str
    remarks: tuple[str, ...] = ()

    def to_pandas(self) -> pd.DataFrame:
        """Return the rows as a data frame: the settings, then of each measure its mean, margin and number of runs."""
        found = []
        for row in self.rows:
            measures = {name + end: x for name, each in row.measures.items() for end, x in zip(ENDS, each, strict=True)}
            settings = {key: scalar(value) for key, value in row.settings.items()}
            found.append({**settings, "runs": row.num, **measures, "chance": row.chance})
        return data_frame(found)


def compare(
    *folders: str | os.PathLike[str],
    target: float | None = None,
    best_of: str | None = None,
    target_loss: float | None = None,
) -> Comparison:
    """Rank runs and sweeps; runs that differ only in their seed are one row.

    Args:
        folders: run folders and folders of sweeps.
        target: rank by the time to this test accuracy; by default, by the final test accuracy, or else test loss.
        best_of: a key such as `optimizer.learning_rate`; each setting is shown only with its best value of this key.
        target_loss: rank by the time to this test loss; without test rows, to this training loss.

    Raises:
        PsgdsimError: a folder has no run that completed, no run differs in `best_of`, or a target does not fit.

    Example:
        >>> import psgdsim
        >>> rows = psgdsim.compare("runs/codecs-sweep", target=0.9).rows  # doctest: +SKIP
    """
    return compare_runs(read_runs(folders), target, best_of, target_loss)


def compare_runs(
    runs: Sequence[Run], target: float | None = None, best_of: str | None = None, target_loss: float | None = None
) -> Comparison:
    """Compare runs that have been read, as `compare` does."""
    keys = dict.fromkeys(key for run in runs for key in run.settings)
    if best_of is not None and best_of not in keys:
        raise PsgdsimError(f"best_of: the runs do not differ in {best_of!r}; {nearest(best_of, keys)}")
    measures, by = _measures([run.result for run in runs], target, target_loss)
    found = groups(runs)
    ranked = sorted(found, key=lambda group: _merit(group, measures[by], is_less_better=by != "test accuracy"))
    if best_of is not None:
        firsts: dict[frozenset[tuple[str, str]], Group] = {}
        for group in ranked:
            firsts.setdefault(
                frozenset({*group.settings.items()} - {(best_of, group.settings.get(best_of, ""))}), group
            )
        ranked = list(firsts.values())
    best = list(map(measures[by], ranked[0].runs))
    return Comparison(tuple(_row(group, found, measures, by, best) for group in ranked), by, _remarks(runs))


def _remarks(runs: Sequence[Run]) -> tuple[str, ...]:
    if len({run.result.summary.get("model_state") for run in runs} - {None}) < 2:
        return ()
    return (
        "some runs are evaluated with running means, which lag, and some not: give the model the state 'recomputed'",
    )


def _measures(results: Sequence[RunResult], target: float | None, loss: float | None) -> tuple[dict[str, Measure], str]:
    """Return what is looked at, and what decides."""
    if target is not None and loss is not None:
        raise PsgdsimError("expected a target accuracy or a target loss; got both")
    if loss is not None:
        target, metric, name = loss, first_metric(results, LOSSES) or "test_loss", f"loss {loss:g}"
    elif target is not None:
        metric, name = "test_accuracy", f"{target:g}"
    else:
        final = first_metric(results, ("test_accuracy", "test_loss"))
        return dict(MEASURES), "time [s]" if final is None else METRICS[final]
    require_metric(results, metric, "compare --target-loss")
    by = f"time to {name} [s]"
    to_target = {by: until(target, "time", metric), f"MB to {name}": until(target, "bytes", metric)}
    return {**to_target, f"steps to {name}": until(target, "step", metric), **MEASURES}, by


def _merit(group: Group, measure: Measure, *, is_less_better: bool) -> tuple[float, float, float]:
    """Rank a setting by how many of its runs have the number, then by their mean, then by their time."""
    time = interval(list(map(MEASURES["time [s]"], group.runs))).mean
    found = interval(list(map(measure, group.runs)))
    if not found.num:
        return 0.0, 0.0, time
    return -found.num / len(group.runs), found.mean if is_less_better else -found.mean, time


def _row(group: Group, others: Sequence[Group], measures: Mapping[str, Measure], by: str, best: Sequence[float]) -> Row:
    found = {name: interval(list(map(measure, group.runs))) for name, measure in measures.items()}
    if (unit := _rate_of_one(group, others)) is not None:
        found["speed-up"] = interval([rate(run) / unit for run in group.runs])
    return Row(group.settings, len(group.runs), found, chance(list(map(measures[by], group.runs)), best))


def _rate_of_one(group: Group, others: Sequence[Group]) -> float | None:
    """Return the rows per second of one rank with the same settings, if there is such a run."""
    if SIZE not in group.settings:
        return None
    one = {**group.settings, SIZE: "1"}
    alone = next((interval(list(map(rate, other.runs))).mean for other in others if other.settings == one), math.nan)
    return alone if math.isfinite(alone) else None


def as_cells(found: Comparison) -> list[list[str]]:
    """Return a comparison as text, the names of the columns first; what is the same in all rows is left out."""
    keys = list(dict.fromkeys(key for row in found.rows for key in row.settings))
    names = list(dict.fromkeys(name for row in found.rows for name in row.measures))
    if len(found.rows) > 1:
        names = [name for name in names if name == found.by or len({row.measures.get(name) for row in found.rows}) > 1]
    lines = [[*keys, "runs", *names, "chance"]]
    for row in found.rows:
        numbers = [_number(name, row) if name in row.measures else "" for name in names]
        chance = "" if math.isnan(row.chance) or row is found.rows[0] else f"{row.chance:.2g}"
        lines.append([*(row.settings.get(key, "") for key in keys), str(row.num), *numbers, chance])
    return lines


def _number(name: str, row: Row) -> str:
    value = row.measures[name]
    if not value.num:
        return "never" if " to " in name else ""
    text = f"{value.mean:.4g}" + (f" ± {value.margin:.2g}" if value.margin > 0 else "")
    return text if value.num == row.num else f"{text} ({value.num} of {row.num})"
