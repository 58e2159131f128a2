"""The installed release of PyTorch, found without importing it."""

from __future__ import annotations

import importlib.util
import re
from importlib import metadata
from typing import Final

from psgdsim.base.extras import install_command

Release = tuple[int, int]

OLDEST: Final = (2, 6)
"""The bound of the extra `torch`."""


def installed() -> Release | None:
    """Return the major and minor version; None if no package declares one."""
    try:
        major, minor = re.findall(r"\d+", metadata.version("torch"))[:2]
    except metadata.PackageNotFoundError:
        return None
    return int(major), int(minor)


def is_before(release: Release) -> bool:
    """Return whether PyTorch is known to be older than a release."""
    return (installed() or release) < release


def unmet_requirement() -> str | None:
    """Return the rest of a refusal, after the feature's name, if PyTorch is missing or too old."""
    if importlib.util.find_spec("torch") is None:
        return f"needs PyTorch: {install_command('torch')}"
    if is_before(OLDEST):
        oldest = ".".join(map(str, OLDEST))
        return f"needs PyTorch {oldest} or later; got {metadata.version('torch')}: {install_command('torch')}"
    return None
