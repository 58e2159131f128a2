"""Warn about sweep runs that predate a corrected result, or move such runs aside to be recomputed."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from psgdsim._version import LAST_CORRECTION
from psgdsim.base.output.wording import cli_or_python
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.provenance import count_versions, is_outdated
from psgdsim.runs.results.read import load_existing_runs
from psgdsim.runs.sweeps.plan import reserve_name

FOLDER: Final = "outdated"
"""The subfolder of a sweep that keeps the runs that were recomputed; readers of a sweep look only one level deep."""


def outdated_runs(folders: Iterable[Path]) -> list[StoredRun]:
    """Return the outdated runs among the given run folders."""
    return list(filter(is_outdated, load_existing_runs(folders)))


def reuse_warning(runs: Sequence[StoredRun]) -> str:
    """Return the warning for outdated runs that are reused."""
    return (
        f"reused runs of psgdsim {count_versions(runs)} predate results that were corrected up to {LAST_CORRECTION} "
        f"(see CHANGELOG.md); {cli_or_python('--recompute-old', 'recompute_old=True')} recomputes them, and "
        "keeps the old ones"
    )


def move_aside(runs: Iterable[Path], archive: Path) -> None:
    """Move runs into a subfolder, one rename per run, so that an interruption leaves every run intact."""
    archive.mkdir(exist_ok=True)
    taken = {path.name.lower() for path in archive.iterdir()}
    for run in runs:
        run.rename(archive / reserve_name(run.name, taken))
