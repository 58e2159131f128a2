"""The fingerprints of earlier releases."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from psgdsim._version import is_older_version
from psgdsim.runs.migrate.releases import FIRST_VERSION
from psgdsim.runs.migrate.scenarios import without_retired_keys


def upgrade_identity(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return the content of `fingerprint.json` in today's form."""
    identity = {"version": FIRST_VERSION, "job": {}, "probe": None, **stored}
    for key in ("settings", "derived"):
        identity[key] = without_retired_keys(identity[key])
    return identity


def has_other_object_hashes(release: str) -> bool:
    """Whether a release hashed psgdsim's own objects by their internal names, which have changed since."""
    return is_older_version(release, "0.28")


def unchecked_input_warnings(folder: Path, inputs: Mapping[str, Mapping[str, Path]]) -> Iterator[str]:
    """Warn of inputs that may have changed; `ca439c6` and `bba5c55` stored no hashes, so only file times can tell."""
    began = (folder / "scenario.yaml").stat().st_mtime
    for name, files in inputs.items():
        if any(file.stat().st_mtime > began for file in files.values()):
            yield f"the input {name} is newer than the run; if its data has changed, the results mix both versions"
