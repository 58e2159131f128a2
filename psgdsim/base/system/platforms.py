"""Which operating system this is, and the refusal of features that need another."""

from __future__ import annotations

import sys
from typing import Final

from psgdsim.base.errors import ScenarioError

IS_LINUX: Final = sys.platform == "linux"
IS_WINDOWS: Final = sys.platform == "win32"


def require_unix(feature: str, alternative: str = "") -> None:
    """Raise `ScenarioError` on Windows; `alternative` names a substitute that works there."""
    if IS_WINDOWS:
        advice = f"WSL2, or {alternative}" if alternative else "WSL2"
        raise ScenarioError(f"{feature}: not available on Windows; use {advice}")
