"""The result of a run that a test stops with a signal."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import psgdsim
from psgdsim.errors import Interrupted


def even_if_stopped(start: Callable[..., psgdsim.RunResult], *arguments: Any, **keywords: Any) -> psgdsim.RunResult:
    """Call `psgdsim.run` or `psgdsim.resume`, and return the run even if a signal has stopped it."""
    try:
        return start(*arguments, **keywords)
    except Interrupted as interruption:
        if interruption.run is None:
            raise
        return interruption.run
