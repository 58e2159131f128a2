"""The packages of psgdsim that a test file is about: those of its folder, and those that it imports from."""

from __future__ import annotations

import re
from pathlib import PurePosixPath

BY_FOLDER = {
    "disturbances": {"sim", "scenario"},
    "e2e": {"cli"},
    "parts": {"scenario", "models", "data"},
    "simulator": {"sim"},
    "tools": {"report", "planning"},
}
"""The packages of the folders that are not named after theirs."""

_IMPORT = re.compile(r"^\s*(?:from|import) psgdsim\.(\w+)", re.MULTILINE)


def packages_of(file: str, source: str) -> set[str]:
    """Return the names of a test file's packages, among other names that no package has."""
    folder = PurePosixPath(file).parent.name
    return {folder, *BY_FOLDER.get(folder, ()), *_IMPORT.findall(source)}
