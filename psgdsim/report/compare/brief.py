"""Name the rows of a comparison by few settings, where all of them would leave no room for the results."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from psgdsim.report.compare.differences import MODE
from psgdsim.report.compare.groups import STATUS
from psgdsim.report.compare.table import Comparison, Row

SCENARIO: Final = "scenario"

MANY: Final = 6
"""The runs of one scenario keep all their settings, unless they differ in more than this many."""


def briefly(found: Comparison) -> tuple[Comparison, list[str]]:
    """Return a comparison with the scenarios' names and the settings that these leave open, and the other keys."""
    keys = list(dict.fromkeys(key for row in found.rows for key in row.settings))
    if not found.scenarios or (len({*found.scenarios}) == 1 and len(keys) <= MANY):
        return found, []
    pairs = zip(found.rows, found.scenarios, strict=True)
    rows = [row._replace(settings={SCENARIO: name, **row.settings}) for row, name in pairs]
    kept = [*found.within, MODE, STATUS]
    for key in (SCENARIO, *keys):
        if _num_different(rows, [*kept, key]) > _num_different(rows, kept):
            kept.append(key)
    omitted = [key for key in keys if key not in kept]
    short = (row._replace(settings={key: each for key, each in row.settings.items() if key in kept}) for row in rows)
    return (replace(found, rows=tuple(short)) if omitted else found), omitted


def _num_different(rows: Sequence[Row], keys: Sequence[str]) -> int:
    return len({tuple(map(row.settings.get, keys)) for row in rows})
