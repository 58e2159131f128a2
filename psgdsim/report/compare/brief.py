"""Short labels for very different runs: the scenario name, and only enough settings to be unique."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.base.wording import for_caller
from psgdsim.report.compare.differences import MODE, SEED, Settings
from psgdsim.report.compare.groups import STATUS, Reading, Run, groups, without
from psgdsim.report.compare.speedup import is_scaling
from psgdsim.report.compare.table import RankedTable

SCENARIO: Final = "scenario"

MANY: Final = 6
"""The runs of one scenario keep all their settings, unless they differ in more than this many."""

LONGEST: Final = 80
"""A longer label leaves no room for a plot [characters]."""


def brief_rows(found: RankedTable) -> tuple[RankedTable, str]:
    """Return a table with fewer settings per row, and a note on the omitted settings, if any."""
    if not found.scenarios:
        return found, ""
    settings, line = _brief([row.settings for row in found.rows], found.scenarios, found.within)
    rows = (row._replace(settings=each) for row, each in zip(found.rows, settings, strict=True))
    return replace(found, rows=tuple(rows)), line


def brief_runs(reading: Reading, needed: Collection[str]) -> Reading:
    """Drop settings if labels are too long; scaling runs keep all settings, to find their baseline."""
    if is_scaling(reading.runs) or all(len(group.name) <= LONGEST for group in groups(reading.runs, *needed)):
        return reading
    results, given = zip(*reading.runs, *reading.unfinished, strict=True)
    settings, line = _brief(given, [str(result.summary[SCENARIO]) for result in results], needed)
    if not line:
        return reading
    runs = list(map(Run, results, settings))
    num = len(reading.runs)
    return reading._replace(
        runs=runs[:num], unfinished=runs[num:], warnings=[*reading.warnings, Diagnostic("left-out-runs", line)]
    )


def _brief(
    given: Sequence[Mapping[str, str]], names: Sequence[str], needed: Collection[str]
) -> tuple[Sequence[Mapping[str, str]], str]:
    """Return fewer settings that form the same groups, also without the `needed` keys, and a line about the rest."""
    keys = list(dict.fromkeys(key for each in given for key in without(each, (*needed, SEED, MODE, STATUS))))
    named = [{SCENARIO: name, **each} for name, each in zip(names, given, strict=True)]
    has_names = len({*names}) > 1 and not _splits(named, keys, SCENARIO)
    kept = [SCENARIO] if has_names else []
    for key in keys:
        if _splits(named, kept, key):
            kept.append(key)
    omitted = [key for key in keys if key not in kept]
    if not omitted or (not has_names and len(keys) <= MANY):
        return given, ""
    sections = ", ".join(dict.fromkeys(key.partition(".")[0] for key in omitted))
    line = f"the runs also differ in {sections}; {for_caller('compare --wide', 'compare(...).to_pandas()')} shows how"
    return [without(each, omitted) for each in (named if has_names else given)], line


def _splits(settings: Sequence[Settings], keys: Sequence[str], key: str) -> bool:
    """Whether `key` differs between settings that agree in all of `keys`."""
    pairs = {(tuple(map(each.get, keys)), each.get(key)) for each in settings}
    return len(pairs) > len(dict(pairs))
