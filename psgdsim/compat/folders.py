"""The run folders of the first two releases, `ca439c6` and `bba5c55`, which have no fingerprint and no status."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

Inputs = Mapping[str, Mapping[str, Path]]
"""The files of each input that a scenario names."""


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
