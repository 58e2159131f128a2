"""The runs in the folder of a plan, which trains each candidate in stages."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from psgdsim.report.compare.differences import swept_settings

ANSWER: Final = "plan.txt"
"""The file that tells the folder of a plan from that of another sweep."""

STAGE_KEYS: Final = ("max_steps", "checkpoint")
"""The keys in which the stages of one candidate differ."""


def is_plan(folder: Path) -> bool:
    """Whether a sweep's folder belongs to a plan."""
    return (folder / ANSWER).exists()


def last_stages(runs: Iterable[Path]) -> list[Path]:
    """Return the last run of each candidate and seed, given a plan's runs in the order of its table."""
    found: dict[object, Path] = {}
    for folder in runs:
        settings = swept_settings(folder) or {"folder": folder.name}
        found[frozenset(item for item in settings.items() if item[0] not in STAGE_KEYS)] = folder
    return list(found.values())


def plan_warnings(folder: Path, runs: Iterable[Path]) -> Iterator[str]:
    """Yield the reasons why a plan's runs are harder to compare than those of a sweep."""
    yield f"{folder} is a plan: only the last stage of each candidate counts, and poor ones were stopped early"
    if any((swept_settings(run) or {}).get("timed_as") == "null" for run in runs):
        yield f"runs without timed_as have no meaningful times or bytes; {folder / 'plan.csv'} has the large model's"
