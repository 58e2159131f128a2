"""Folders that lack what marks them today: a list of files up to 0.27, a status or a marker in the first releases."""

from __future__ import annotations

import itertools
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from psgdsim.base.io import file_list

_SWEEP_SIGNS: Final = ("*/sweep.json", "*/steps.csv")
_PLAN_FILES: Final = ("plan.txt", "plan.csv", "plan.svg", "plan.pdf", "answer.json", "winner.yaml", "step_times.json")

_UNLISTED_FILES: Final = {
    _SWEEP_SIGNS: ("sweep.csv", "sweep.parquet", "sweep.new*", "plan.json"),
    (*_SWEEP_SIGNS, "plan.txt"): _PLAN_FILES,
    (*_SWEEP_SIGNS, "../machine-*.yaml"): ("calibrations.txt",),
    ("sim/sweep.csv", "real/sweep.csv"): ("errors.csv", "speedup.png"),
    ("sim/steps.csv", "real-1/steps.csv"): ("machine.yaml",),
}
"""Patterns that together identify a kind of folder, and the files that psgdsim has written into such a folder."""


def unlisted_files(folder: Path) -> list[str]:
    """Return the files that psgdsim has written into the folder of a sweep, a plan or `fidelity` that has no list."""
    if file_list.read_list(folder):
        return []
    kinds = [names for signs, names in _UNLISTED_FILES.items() if all(any(folder.glob(sign)) for sign in signs)]
    return [path.name for names in kinds for name in names for path in folder.glob(name)]


def keep_copies(files: Iterable[Path], archive: Path) -> None:
    """Copy unlisted files before they are replaced: without checksums, a user's edits do not show."""
    for file in files:
        numbered = (file.with_stem(f"{file.stem}-{number}") for number in itertools.count(2))
        copies = (archive / each.name for each in itertools.chain([file], numbered))
        archive.mkdir(exist_ok=True)
        shutil.copy2(file, next(copy for copy in copies if not copy.exists()))


def is_killed_without_status(folder: Path) -> bool:
    """Whether a folder that does not open as a run has only files of a killed run of the first two releases."""
    names = {path.name for path in folder.glob("[!.]*")}
    is_ours = "scenario.yaml" in names and all(name.startswith(("scenario.", "live", "log.")) for name in names)
    return is_ours and not (folder / "live" / "status.json").exists()


def is_unmarked_backup(backup: Path) -> bool:
    """Whether a folder has the results that a resume of `bba5c55`, which wrote no marker, has moved aside."""
    return (backup / "scenario.yaml").exists()
