"""The runs of a sweep from before a corrected result: warn of them, or move them aside to be recomputed."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from psgdsim._version import LAST_CORRECTION
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.wording import for_caller
from psgdsim.runs.results import StoredRun, load_run
from psgdsim.runs.results.provenance import count_versions, is_outdated
from psgdsim.runs.sweeps.plan import distinct

FOLDER: Final = "outdated"
"""The subfolder of a sweep that keeps the runs that were recomputed; readers of a sweep look only one level deep."""


def outdated_runs(folders: Iterable[Path]) -> list[StoredRun]:
    """Return the outdated runs among the given run folders."""
    runs = []
    for folder in folders:
        with suppress(PsgdsimError):  # without results, there is nothing to correct
            runs.append(load_run(folder))
    return list(filter(is_outdated, runs))


def reuse_warning(runs: Sequence[StoredRun]) -> str:
    """Return the warning for outdated runs that are reused."""
    return (
        f"reused runs of psgdsim {count_versions(runs)} predate results that were corrected up to {LAST_CORRECTION} "
        f"(see CHANGELOG.md); {for_caller('--recompute-old', 'recompute_old=True')} recomputes them, and "
        "keeps the old ones"
    )


def move_aside(runs: Iterable[StoredRun], folder: Path) -> None:
    """Move runs to `FOLDER` in their sweep's folder, each by one rename, so that an interruption leaves all whole."""
    kept = folder / FOLDER
    kept.mkdir(exist_ok=True)
    taken = {each.name.lower() for each in kept.iterdir()}
    for run in runs:
        run.folder.rename(kept / distinct(run.folder.name, taken))
