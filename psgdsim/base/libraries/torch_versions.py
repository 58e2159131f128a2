"""Find the installed PyTorch release without importing PyTorch."""

from __future__ import annotations

import importlib.util

from psgdsim.base.libraries.extras import check_versions, install_command, is_older


def is_before(release: tuple[int, int]) -> bool:
    """Return whether PyTorch is known to be older than a release."""
    return is_older("torch", release)


def unmet_requirement() -> str | None:
    """Return `needs ...`, to follow a feature's name in an error, if PyTorch is missing or too old."""
    if importlib.util.find_spec("torch") is None:
        return f"needs PyTorch: {install_command('torch')}"
    try:
        check_versions("torch", "torch")
    except ValueError as error:
        return str(error)
    return None
