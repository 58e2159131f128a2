"""The runs in the folder of a plan, which trains each candidate in stages."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple, Protocol, runtime_checkable

from psgdsim.base.io.file_list import checked, read_list
from psgdsim.report.compare.differences import swept_settings
from psgdsim.report.large_models import probe_warnings
from psgdsim.runs.results import write_listed
from psgdsim.runs.sweeps import StoredSweep

ANSWER_FILE: Final = "plan.txt"
"""The file that distinguishes a plan's folder from other sweep folders."""

LISTING_FILE: Final = "answer.json"

STAGE_KEYS: Final = ("max_steps", "checkpoint")
"""The keys in which the stages of one candidate differ."""

PLAN_ORDER_NOTE: Final = "the order is the plan's, which may follow from longer runs than those whose times are shown"


class PlanListing(NamedTuple):
    """The question and the answer of a finished plan.

    Attributes:
        winners: the winner of each range, in words.
        runs: the settings of the listed runs, by folder name.
        best: the listed runs of a winner, or of a method that is tied with the winner.
        objective: the quantity that the plan minimises, `time` or `bytes`.
    """

    metric: str
    target: float
    over: str
    winners: Sequence[str]
    runs: Mapping[str, Mapping[str, str]]
    best: Sequence[str]
    objective: str

    @property
    def varied_key(self) -> str | None:
        """The key that the plan varies; None if all listed runs have the same value."""
        return self.over if len({settings.get(self.over) for settings in self.runs.values()}) > 1 else None

    def run_position(self, run: Path) -> int:
        """Return a run's index in the listing; at each value, the runs of better methods come first."""
        return list(self.runs).index(run.name)

    def write(self, folder: Path) -> None:
        """Write the listing to the plan's folder."""
        write_listed(folder / LISTING_FILE, json.dumps(self._asdict(), indent=2) + "\n")


@runtime_checkable
class HasListing(Protocol):
    """A result that retains a plan's listing, even if later plans write to the same folder."""

    @property
    def listing(self) -> PlanListing | None:
        """The plan's question and answer."""


def read_listing(folder: str | os.PathLike[str]) -> PlanListing | None:
    """Return a folder's listing; None unless the folder holds a finished plan that has one."""
    if isinstance(folder, HasListing):
        return folder.listing
    try:
        data = json.loads(checked(Path(folder, LISTING_FILE)).read_text(encoding="utf-8"))
        return PlanListing(*(data[name] for name in PlanListing._fields))
    except (OSError, ValueError, LookupError, TypeError):
        return None


def single_plan_listing(folders: Sequence[str | os.PathLike[str]]) -> PlanListing | None:
    """Return the plan's listing if `folders` is a single plan folder, else None."""
    return read_listing(folders[0]) if len(folders) == 1 else None


def is_plan(folder: Path) -> bool:
    """Whether a sweep's folder belongs to a plan."""
    return (folder / ANSWER_FILE).exists() or ANSWER_FILE in read_list(folder)


def counted_runs(plan: StoredSweep, runs: Iterable[Path]) -> list[Path]:
    """Return the runs in a plan's listing; without a listing, the last run of each candidate and seed."""
    if listing := read_listing(plan):
        return [folder for folder in runs if folder.name in listing.runs]
    last_runs: dict[object, Path] = {}
    for folder in runs:
        settings = swept_settings(folder) or {"folder": folder.name}
        last_runs[frozenset(item for item in settings.items() if item[0] not in STAGE_KEYS)] = folder
    return list(last_runs.values())


def plan_warnings(plan: StoredSweep, runs: Iterable[Path]) -> Iterator[str]:
    """Yield a plan's answer, or else the reasons why the runs do not show the answer."""
    folder = plan.folder
    if listing := read_listing(plan):
        yield f"{folder} is a plan: each method is shown with its best candidate, which {folder / 'plan.csv'} names"
        yield from (f"the plan's answer: {line}" for line in listing.winners)
        return
    yield (
        f"{folder} is a plan: only the last stage of each candidate counts, poor ones were stopped early, and most "
        f"have runs at one value only; {folder / 'plan.csv'} has its answer"
    )
    yield from probe_warnings((swept_settings(run) or {} for run in runs), folder / "plan.csv")
