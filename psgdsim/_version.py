"""The package's version, in one place."""

import re

__version__ = "0.28.0"

LAST_CORRECTION = "0.28.0"
"""The newest release in the changelog's table "Corrected results"; runs of earlier versions are outdated."""


def is_older_version(version: str, other: str) -> bool:
    """Whether a version of psgdsim is earlier than another."""
    return _version_numbers(version) < _version_numbers(other)


def _version_numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]
