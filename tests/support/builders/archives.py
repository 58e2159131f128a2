"""The archives of what earlier releases have written."""

from __future__ import annotations

import shutil
from pathlib import Path

FOLDER = Path(__file__).parents[1] / "earlier_releases"

NAMES = sorted(path.name.removesuffix(".tar.xz") for path in FOLDER.glob("*.tar.xz"))


def unpack(name: str, folder: Path) -> Path:
    """Unpack an archive into a folder, and return that folder."""
    shutil.unpack_archive(FOLDER / f"{name}.tar.xz", folder, filter="data")
    return folder
