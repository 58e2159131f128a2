"""The options of a report: the target, the tuned keys, and the keys that split the ranking."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from psgdsim.report.compare.differences import MODE, SEED
from psgdsim.report.compare.groups import STATUS, Run
from psgdsim.report.compare.privacy import BUDGET_KEYS
from psgdsim.report.compare.ranking import RATE
from psgdsim.report.metrics import own_target, value_of
from psgdsim.report.personal import judging
from psgdsim.scenario.schema import CONDITIONS

GOOD: Final = 0.95
"""Without a target, a report also shows the time to this fraction of the best final accuracy."""

_ONLY_SHOWN: Final = (
    "As in compare, the final accuracy ranks the settings; --target ranks them by time. "
    f"The times to a target below are for {100 * GOOD:g} % of the best final accuracy."
)


class Question(NamedTuple):
    """The arguments of `compare` for a report; None where the report is to choose."""

    target: float | None = None
    metric: str | None = None
    best_of: str | None = None
    by: str | None = None

    def completed(self, runs: Sequence[Run]) -> Question:
        """Return the options with defaults chosen from the runs; `describe_defaults` explains the choices."""
        target, metric = self.target, self.metric
        own = own_target(run.result for run in runs)
        if target is None and own is not None and metric in (None, own[0]):
            metric, target = own
        elif target is None and metric is None:
            target = _usual_target(runs)
        free = [key for key in swept_keys(runs) if key not in (*keys_in(self.best_of), *keys_in(self.by))]
        conditions = [key for key in free if is_condition(key) or key in BUDGET_KEYS] if self.by is None else []
        choices = [key for key in free if key not in conditions]
        best_of = self.best_of or (RATE if RATE in choices and len(choices) > 1 else None)
        return Question(target, metric, best_of, self.by or (",".join(conditions) if choices else "") or None)

    def stops_runs(self, runs: Sequence[Run]) -> bool:
        """Whether the target is the one at which the scenarios of all runs stop."""
        return own_target(run.result for run in runs) == (self.metric, self.target)

    def guesses(self, asked: Question, runs: Sequence[Run], *, is_plan: bool = False) -> Iterator[str]:
        """Yield a sentence for each choice that the user left to the report."""
        if asked.target is None and self.target is not None:
            whose = "the plan's" if is_plan else "the scenario's"
            yield f"The target is {whose} (--target)." if self.stops_runs(runs) else _ONLY_SHOWN
        if self.best_of:
            yield f"Each setting is shown at its best {self.best_of} (--best-of)."
        if self.by:
            yield f"Settings are ranked within each {' and '.join(keys_in(self.by))} (--by)."


def keys_in(option: str | None) -> list[str]:
    """Return the comma-separated keys of `best_of` or `by`."""
    return [key.strip() for key in option.split(",")] if option else []


def swept_keys(runs: Sequence[Run]) -> list[str]:
    """Return the keys in which the runs differ, except the seed and the status."""
    return list(dict.fromkeys(key for run in runs for key in run.settings if key not in (SEED, STATUS)))


def is_condition(key: str) -> bool:
    """Whether a key describes the machines rather than the training."""
    return key.partition(".")[0] in {*CONDITIONS, MODE, "device"}


def _usual_target(runs: Sequence[Run]) -> float | None:
    results = [run.result for run in runs]
    metric = judging(results, "test_accuracy")
    accuracies = [value_of(result, metric) for result in results]
    return math.floor(100 * GOOD * max(accuracies)) / 100 if all(map(math.isfinite, accuracies)) else None
