"""The closing report of a sweep: skipped settings, failed runs, and the runs' warnings."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from psgdsim.base.errors import format_count, format_list
from psgdsim.base.grouping import group_pairs
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.runs.results.backup import read_summary
from psgdsim.runs.results.remarks import read_remarks
from psgdsim.scenario.reading.diagnostics import override_label
from psgdsim.scenario.sweep import Setting, distinguishing_keys

if TYPE_CHECKING:
    from psgdsim.runs.sweeps.plan import Refused
    from psgdsim.runs.sweeps.result import StoredSweep

MAX_KINDS: Final = 5
"""The number of different reasons or warnings that are shown."""


def format_setting(setting: Mapping[str, str]) -> str:
    """Return a setting as `key=value, ...`."""
    return ", ".join(f"{key}={value}" for key, value in setting.items())


def skipped_lines(result: StoredSweep) -> Iterator[str]:
    """Yield a line for each reason for which combinations are not valid."""
    return refusal_lines(result.settings.values(), result.refused, "skipped", "`refused` has all")


def refusal_lines(valid: Iterable[Setting], refused: Sequence[Refused], verb: str, rest: str) -> Iterator[str]:
    """Yield a line that begins with `verb` for each kind of reason; `rest` says where to find omitted reasons."""
    reasons = [reason.removeprefix(override_label("")) for _, reason in refused]
    return _group_messages(zip(refused_names(valid, refused), reasons, strict=True), verb, "setting", rest)


def refused_names(valid: Iterable[Setting], refused: Sequence[Refused]) -> list[str]:
    """Name each invalid combination by the keys that distinguish the combinations."""
    keys = [key for key in distinguishing_keys([*valid, *(invalid.settings for invalid in refused)]) if key != "seed"]
    return [format_setting({key: setting[key] for key in keys if key in setting} or setting) for setting, _ in refused]


def left_out_line(names: Sequence[str]) -> str:
    """Return the line that counts and names the invalid combinations of a sweep."""
    return f"left out {format_count(len(names), 'invalid setting')}: {format_list(names, separator='; ')}"


def failure_lines(result: StoredSweep) -> Iterator[str]:
    """Yield a line for each kind of error."""
    errors = [
        (row["folder"], row["error"].partition("\n")[0]) for row in _status_rows(result) if row["status"] == "failed"
    ]
    if len(errors) == len(result.settings) > 1:
        name, error = errors[0]
        return iter([f"all {len(errors)} runs failed; the first, {name}: {error}"])
    return _group_messages(errors, "failed:", "run", "the column `error` has all")


def warning_lines(result: StoredSweep) -> Iterator[str]:
    """Yield a line for each kind of warning of the runs."""
    summaries = {name: read_summary(result.folder / name) for name in result.settings}
    messages = (
        (name, line) for name, summary in summaries.items() for line in read_remarks(summary) if not line.is_silenced
    )
    return _group_messages(messages, "warning in", "run", "each run's log.txt has its own")


def _status_rows(result: StoredSweep) -> Iterator[dict[str, str]]:
    columns = {name: result.table[name].tolist() for name in ("folder", "status", "error") if name in result.table}
    for cells in zip(*columns.values(), strict=True):
        yield {"error": "", **dict(zip(columns, map(str, cells), strict=True))}


def _group_messages(messages: Iterable[tuple[str, str]], verb: str, noun: str, rest: str) -> Iterator[str]:
    """Yield one line per group of (place, message) pairs whose messages differ only in numbers."""
    kinds = group_pairs((re.sub(r"\d[\d.,e+-]*", "0", message), (place, message)) for place, message in messages)
    for group in list(kinds.values())[:MAX_KINDS]:
        place, message = group[0]
        where = place if len(group) == 1 else f"{len(group)} {noun}s, such as {place}"
        prefix = f"{verb} {where}: "
        yield message.prefixed(prefix) if isinstance(message, Diagnostic) else prefix + message
    if len(kinds) > MAX_KINDS:
        yield f"and {len(kinds) - MAX_KINDS} more kinds; {rest}"
