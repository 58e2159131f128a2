"""The options of a report: the target, the tuned keys, and the keys that split the ranking."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from psgdsim.report.compare.differences import MODE, SEED
from psgdsim.report.compare.groups import STATUS, LabelledRun
from psgdsim.report.compare.privacy import BUDGET_KEYS
from psgdsim.report.compare.ranking import LEARNING_RATE_KEY
from psgdsim.report.metrics import has_protected, metric_value, scenario_target
from psgdsim.report.personal import default_metric
from psgdsim.scenario.schema import CONDITION_KEYS

DEFAULT_TARGET_SHARE: Final = 0.95
"""Without a target, a report also shows the time to this fraction of the best final accuracy."""

_DEFAULT_TARGET_NOTE: Final = (
    "As in compare, the final accuracy ranks the settings; --target ranks them by time. "
    f"The times to a target below are for {100 * DEFAULT_TARGET_SHARE:g} % of the best final accuracy."
)


class ReportOptions(NamedTuple):
    """The arguments of `compare` for a report; None where the report is to choose."""

    target: float | None = None
    metric: str | None = None
    best_of: str | None = None
    by: str | None = None

    def with_defaults(self, runs: Sequence[LabelledRun]) -> ReportOptions:
        """Return the options with defaults chosen from the runs; `describe_defaults` explains the choices."""
        target, metric = self.target, self.metric
        stop = scenario_target(run.result for run in runs)
        if target is None and stop is not None and metric in (None, stop[0]):
            metric, target = stop
        elif target is None and metric is None:
            target = _default_target(runs)
        free = [key for key in swept_keys(runs) if key not in (*split_keys(self.best_of), *split_keys(self.by))]
        conditions = [key for key in free if is_condition(key) or key in BUDGET_KEYS] if self.by is None else []
        choices = [key for key in free if key not in conditions]
        best_of = self.best_of or (LEARNING_RATE_KEY if LEARNING_RATE_KEY in choices and len(choices) > 1 else None)
        return ReportOptions(target, metric, best_of, self.by or (",".join(conditions) if choices else "") or None)

    def stops_runs(self, runs: Sequence[LabelledRun]) -> bool:
        """Whether the target is the one at which the scenarios of all runs stop."""
        return scenario_target(run.result for run in runs) == (self.metric, self.target)

    def describe_defaults(
        self, asked: ReportOptions, runs: Sequence[LabelledRun], *, is_plan: bool = False
    ) -> Iterator[str]:
        """Yield a sentence for each choice that the user left to the report."""
        if asked.target is None and self.target is not None:
            whose = "the plan's" if is_plan else "the scenario's"
            yield f"The target is {whose} (--target)." if self.stops_runs(runs) else _DEFAULT_TARGET_NOTE
        if self.best_of:
            yield f"Each setting is shown at its best {self.best_of} (--best-of)."
            yield "That choice uses the same seeds as the ranking, so confirm a narrow win with new seeds."
        if self.by:
            yield f"Settings are ranked within each {' and '.join(split_keys(self.by))} (--by)."


def split_keys(option: str | None) -> list[str]:
    """Return the comma-separated keys of `best_of` or `by`."""
    return [key.strip() for key in option.split(",")] if option else []


def swept_keys(runs: Sequence[LabelledRun]) -> list[str]:
    """Return the keys in which the runs differ, except the seed and the status."""
    return list(dict.fromkeys(key for run in runs for key in run.settings if key not in (SEED, STATUS)))


def is_condition(key: str) -> bool:
    """Whether a key describes the machines rather than the training."""
    return key.partition(".")[0] in {*CONDITION_KEYS, MODE, "device"}


def _default_target(runs: Sequence[LabelledRun]) -> float | None:
    results = [run.result for run in runs]
    if has_protected(results):
        return None
    metric = default_metric(results, "test_accuracy")
    accuracies = [metric_value(result, metric) for result in results]
    return (
        math.floor(100 * DEFAULT_TARGET_SHARE * max(accuracies)) / 100 if all(map(math.isfinite, accuracies)) else None
    )
