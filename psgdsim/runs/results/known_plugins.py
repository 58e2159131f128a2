"""The plugins that this user has run, and from which folders.

A run folder may come from anyone, so it cannot vouch for the modules that it names. The user's cache can.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from psgdsim.base.system.user_cache import user_cache_folder
from psgdsim.scenario.parts.families import is_in_folder


def remember(plugin_folders: Mapping[str, str]) -> None:
    """Note that the user has run each module from its folder."""
    for module, folder in plugin_folders.items():
        if (marker := _marker_file(module, folder)) is not None:
            with suppress(OSError):  # the user will be asked to name the module
                marker.parent.mkdir(parents=True, exist_ok=True)
                marker.touch()


def is_known(module: str, folder: str) -> bool:
    """Return whether the user has run a module from a folder, where it still is."""
    marker = _marker_file(module, folder)
    return marker is not None and marker.exists() and is_in_folder(module, Path(folder))


def _marker_file(module: str, folder: str) -> Path | None:
    cache = user_cache_folder()
    name = hashlib.sha256(os.fsencode(f"{module} {folder}")).hexdigest()
    return cache and cache / "psgdsim" / "known_plugins" / name
