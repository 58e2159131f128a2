"""The losses and the metrics of a record, as columns of `steps.csv` and rows of `evals.csv`."""

from __future__ import annotations

import math
import re
import statistics
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

from psgdsim.core.columns import RECORDED_PREFIX
from psgdsim.core.metrics.base import RESERVED_NAMES, STANDARD_GOALS, Goal
from psgdsim.scripts.record import RankRecord, RecordedStep, ScriptRecord

MAX_ROWS: Final = 100
"""By default, a script that logs nothing gets at most this many rows in `evals.csv`."""

_RESERVED_NAMES: Final = RESERVED_NAMES - {*STANDARD_GOALS, "test_perplexity"}
_SMALLER_IS_BETTER: Final = re.compile(r"loss|error|perplexity|ppl", re.IGNORECASE)


def guess_goal(name: str) -> Goal:
    """Return whether a logged metric should rise or fall, judged by its name.

    Example:
        >>> guess_goal("val_loss"), guess_goal("bleu")
        ('min', 'max')
    """
    return "min" if _SMALLER_IS_BETTER.search(name) else "max"


def logged_goals(record: ScriptRecord) -> dict[str, Goal]:
    """Return the logged metrics other than the three that every run has."""
    return {metric_column(name): guess_goal(name) for name in logged_names(record) if name not in STANDARD_GOALS}


def logged_names(record: ScriptRecord) -> list[str]:
    """Return the names that a script has given to `psgdsim.log`."""
    return list(dict.fromkeys(name for rank in record.ranks for logged in rank.logged for name in logged.values))


def metric_column(name: str) -> str:
    """Return the column of a logged metric, prefixed if a table uses the name for something else."""
    return RECORDED_PREFIX + name if name in _RESERVED_NAMES else name


def loss_columns(step: RecordedStep) -> dict[str, float]:
    """Return a step's `loss`: with losses from several optimizers, the sum of `loss_1`, `loss_2` and so on."""
    parts = {f"loss_{i}": float(loss) for i, loss in enumerate(step.losses, 1) if loss is not None}
    if not parts:
        return {}
    return {"loss": sum(parts.values()), **(parts if len(parts) > 1 else {})}


def mean_loss(record: ScriptRecord, steps: Iterable[int]) -> float | None:
    """Return the mean loss of the given steps, over the ranks that have a loss."""
    columns = (loss_columns(rank.steps[step - 1]) for step in steps for rank in record.ranks)
    return _mean([row["loss"] for row in columns if row and record.has_values])


def _mean(values: list[float]) -> float | None:
    return sum(values) / len(values) if values else None


def _logged_means(record: ScriptRecord, num_steps: int) -> dict[int, dict[str, float | None]]:
    """Return by step the mean over the ranks of the last value that each has logged under a name."""
    values: dict[int, dict[str, dict[int, float]]] = defaultdict(lambda: defaultdict(dict))
    for rank in record.ranks:
        for logged in (call for call in rank.logged if call.step <= num_steps):
            for name, value in logged.values.items():
                values[logged.step][metric_column(name)][rank.rank] = float(value)
    return {
        step: {name: _mean([*by_rank.values()]) for name, by_rank in names.items()} for step, names in values.items()
    }


def eval_rows(record: ScriptRecord, num_steps: int, every: int | None) -> list[dict[str, Any]]:
    """Return the rows of `evals.csv` for a record's first steps, without times.

    Steps with logged values, the last step, and multiples of `every` get a row. If never logged,
    `train_loss` is the mean loss of the steps since the row before.
    """
    logged = _logged_means(record, num_steps)
    every = every or (num_steps if logged else math.ceil(num_steps / MAX_ROWS))
    empty = dict.fromkeys([*STANDARD_GOALS, *logged_goals(record)])
    has_own_loss = "train_loss" in logged_names(record)
    rows, before = [], 0
    for step in sorted({*logged, *range(every, num_steps, every), num_steps}) if record.has_values else ():
        loss = None if has_own_loss else mean_loss(record, range(before + 1, step + 1))
        rows.append({"step": step, "model": 0, **empty, "train_loss": loss, **logged.get(step, {})})
        before = step
    return rows


def latest_values(rows: Iterable[Mapping[str, Any]], names: Iterable[str]) -> dict[str, float | None]:
    """Return the last value of each metric in `rows`."""
    backwards = list(rows)[::-1]
    return {name: next((row[name] for row in backwards if row.get(name) is not None), None) for name in names}


def _typical_samples(rank: RankRecord) -> int:
    busy = rank.busy_steps
    return round(statistics.median_low(step.samples for step in busy) * len(busy) / len(rank.steps))


def guess_samples(record: ScriptRecord) -> int:
    """Return the samples of a usual step: the inputs of the ranks that have a loss, or else of all."""
    usual = list(map(_typical_samples, record.ranks))
    has_loss = [any(step.losses for step in rank.steps) for rank in record.ranks]
    return sum(usual[index] for index in record.copies if has_loss[index] or not any(has_loss))
