"""Where a user's cache is, as the XDG base directory specification says."""

from __future__ import annotations

import os
from pathlib import Path


def user_cache_folder() -> Path | None:
    """Return the user's cache folder, which need not exist; None for a user without a home directory.

    The folder is `$XDG_CACHE_HOME`, or `~/.cache` where that is unset, empty or relative: a relative path is invalid.
    """
    chosen = Path(os.environ.get("XDG_CACHE_HOME", ""))
    if chosen.is_absolute():
        return chosen
    home = Path(os.path.expanduser("~"))  # noqa: PTH111 (Path.expanduser fails without a home)
    return home / ".cache" if home.is_absolute() else None
