"""The package's version, in one place."""

__version__ = "0.28.0"

LAST_CORRECTION = "0.28.0"
"""The newest version with "Corrected results" in the changelog; runs of earlier versions are outdated."""
