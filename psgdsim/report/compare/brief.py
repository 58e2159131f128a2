"""Short labels for very different runs: the scenario name, and only enough settings to be unique."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.wording import cli_or_python
from psgdsim.report.compare.differences import MODE, SEED, Settings
from psgdsim.report.compare.groups import STATUS, LabelledRun, LoadedRuns, group_runs, without_keys
from psgdsim.report.compare.speedup import is_scaling
from psgdsim.report.compare.table import RankedTable

SCENARIO: Final = "scenario"

MAX_LABEL_KEYS: Final = 6
"""The runs of one scenario keep all settings, unless more than this many settings differ."""

MAX_LABEL_LENGTH: Final = 80
"""A longer label leaves no room for a plot [characters]."""


def shorten_row_labels(table: RankedTable) -> tuple[RankedTable, str]:
    """Return a table with fewer settings per row, and a note on the omitted settings, if any."""
    if not table.scenarios:
        return table, ""
    settings, line = _minimal_settings([row.settings for row in table.rows], table.scenarios, table.within)
    rows = (row._replace(settings=short) for row, short in zip(table.rows, settings, strict=True))
    return replace(table, rows=tuple(rows)), line


def shorten_run_labels(reading: LoadedRuns, needed: Collection[str]) -> LoadedRuns:
    """Drop settings if labels are too long; scaling runs keep all settings for the baseline lookup."""
    if is_scaling(reading.runs) or all(
        len(group.name) <= MAX_LABEL_LENGTH for group in group_runs(reading.runs, *needed)
    ):
        return reading
    results, all_settings = zip(*reading.runs, *reading.unfinished, strict=True)
    settings, line = _minimal_settings(all_settings, [str(result.summary[SCENARIO]) for result in results], needed)
    if not line:
        return reading
    runs = list(map(LabelledRun, results, settings))
    num = len(reading.runs)
    return reading._replace(
        runs=runs[:num], unfinished=runs[num:], warnings=[*reading.warnings, Diagnostic("left-out-runs", line)]
    )


def _minimal_settings(
    all_settings: Sequence[Mapping[str, str]], names: Sequence[str], needed: Collection[str]
) -> tuple[Sequence[Mapping[str, str]], str]:
    """Return fewer settings that form the same groups, also without the `needed` keys, and a line about the rest."""
    keys = list(
        dict.fromkeys(key for settings in all_settings for key in without_keys(settings, (*needed, SEED, MODE, STATUS)))
    )
    named = [{SCENARIO: name, **settings} for name, settings in zip(names, all_settings, strict=True)]
    has_names = len({*names}) > 1 and not _key_splits_groups(named, keys, SCENARIO)
    label_keys = [SCENARIO] if has_names else []
    for key in keys:
        if _key_splits_groups(named, label_keys, key):
            label_keys.append(key)
    omitted = [key for key in keys if key not in label_keys]
    if not omitted or (not has_names and len(keys) <= MAX_LABEL_KEYS):
        return all_settings, ""
    sections = ", ".join(dict.fromkeys(key.partition(".")[0] for key in omitted))
    line = (
        f"the runs also differ in {sections}; {cli_or_python('compare --wide', 'compare(...).to_pandas()')} shows how"
    )
    return [without_keys(settings, omitted) for settings in (named if has_names else all_settings)], line


def _key_splits_groups(settings: Sequence[Settings], keys: Sequence[str], key: str) -> bool:
    """Whether `key` differs between settings that agree in all of `keys`."""
    pairs = {(tuple(map(setting.get, keys)), setting.get(key)) for setting in settings}
    return len(pairs) > len(dict(pairs))
