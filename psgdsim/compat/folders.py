"""The folders of earlier releases.

The runs of the first two, `ca439c6` and `bba5c55`, have no fingerprint and no status. Up to 0.27, no folder lists its
files.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Final

from psgdsim.base.io import file_list

Inputs = Mapping[str, Mapping[str, Path]]
"""The files of each input that a scenario names."""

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


def newer_inputs(folder: Path, inputs: Inputs, spared: Collection[Path] = ()) -> Iterator[str]:
    """Yield the inputs with a file that was written after a run began, apart from the `spared` files."""
    began = (folder / "scenario.yaml").stat().st_mtime
    for name, files in inputs.items():
        if any(file.stat().st_mtime > began for file in files.values() if file not in spared):
            yield name


def input_warnings(folder: Path, inputs: Inputs) -> Iterator[str]:
    """Warn of the inputs that may have changed; without a fingerprint, only the file times can tell."""
    for name in newer_inputs(folder, inputs):
        yield f"the input {name} is newer than the run; if its data has changed, the results mix both versions"


def is_killed_without_status(folder: Path) -> bool:
    """Whether a folder that does not open as a run has only files of a killed run of the first two releases."""
    names = {path.name for path in folder.glob("[!.]*")}
    is_ours = "scenario.yaml" in names and all(name.startswith(("scenario.", "live", "log.")) for name in names)
    return is_ours and not (folder / "live" / "status.json").exists()
