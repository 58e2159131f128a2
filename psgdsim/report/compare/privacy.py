"""Privacy budgets. Settings with different epsilons are not comparable: more noise costs accuracy."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from psgdsim.runs.results import StoredRun

BUDGET_KEYS: Final = ("strategy.privacy.noise", "strategy.privacy.epsilon")

_SAME_BUDGET_RATIO: Final = 1.1
"""Epsilons within this factor count as one budget; runs that stop at a target differ by up to a round's."""


def spent_epsilon(result: StoredRun) -> float:
    """Return the epsilon that a run has spent; infinity without noise."""
    epsilon = result.summary.get("privacy", {}).get("epsilon")
    return math.inf if epsilon is None else float(epsilon)


def has_different_budgets(epsilons: Iterable[float]) -> bool:
    """Whether the epsilons are different budgets; NaN and infinity both mean no privacy."""
    known = [math.inf if math.isnan(epsilon) else epsilon for epsilon in epsilons]
    return max(known, default=0) > _SAME_BUDGET_RATIO * min(known, default=0)
