"""Whether a ranking has a winner."""

from __future__ import annotations

from collections.abc import Sequence

from psgdsim.core.privacy import EPSILON_COLUMN
from psgdsim.report.compare.privacy import has_different_budgets
from psgdsim.report.compare.table import RankedTable


def tied_best_rows(table: RankedTable, part: Sequence[int]) -> list[int]:
    """Return the rows of a ranking that are tied with the first row, given the seeds, or not ranked against it."""
    first = table.rows[part[0]]
    has_seeds = first.num > 1 and first.measures[table.by].num
    return [i for i in part if i == part[0] or not table.is_ranked(i) or (has_seeds and not table.behind[i])]


def has_trade_off(table: RankedTable, part: Sequence[int]) -> bool:
    """Whether the rows of a ranking spend different epsilons."""
    return EPSILON_COLUMN in table.rows[0].measures and has_different_budgets(
        table.rows[i].measures[EPSILON_COLUMN].mean for i in part
    )
