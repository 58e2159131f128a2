"""The releases that have written a run folder."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from psgdsim._version import __version__
from psgdsim.base.io.files import read_json_object

FIRST_VERSION: Final = "0.1.0"
"""The version of `ca439c6`, `bba5c55` and `7c463f5`, whose folders do not say which version began the run."""

LAST_WITH_OLD_RULES: Final = "0.27"
"""The last release that treats each earlier run by the rules that the run began with."""


def first_release(folder: Path) -> str:
    """Return the version that began the run in a folder."""
    for place in (folder, folder / "before"):  # a resume moves the files there
        if version := read_json_object(place / "fingerprint.json").get("version"):
            return str(version)
    return FIRST_VERSION


def last_release(folder: Path) -> str:
    """Return the version that ended the run in a folder, or began it if the run has not ended."""
    versions = read_json_object(folder / "summary.json").get("versions", {})
    return str(versions.get("psgdsim") or first_release(folder))


def release_name(folder: Path, version: str) -> str:
    """Return the name of a version that has worked on a run; it tells the first two releases from the third."""
    is_first = version == FIRST_VERSION and not (folder / "fingerprint.json").exists()
    return f"{version} before 7c463f5" if is_first else version


def release_advice(folder: Path) -> str | None:
    """Return the advice for a run that this release cannot rebuild; None if this release has written it."""
    release = last_release(folder)
    if release == __version__:
        return None
    return f"the run is of psgdsim {release}, and may need that release"
