"""The package's version, in one place."""

__version__ = "0.28.0"

LAST_CORRECTION = "0.28.0"
"""The newest release in the changelog's table "Corrected results"; runs of earlier versions are outdated."""
