"""Settings for a process that only runs one command, in which Python's own upkeep would take a third of the time."""

from __future__ import annotations

import atexit
import gc
import sys
from typing import Final

FULL_COLLECTION_THRESHOLD: Final = 100
"""The collections of the middle generation before a full one. With Python's 10, importing jax causes several."""


def tune_process() -> None:
    """Make the start and the exit of this process quicker."""
    young, middle, _ = gc.get_threshold()
    gc.set_threshold(young, middle, FULL_COLLECTION_THRESHOLD)
    atexit.register(_skip_last_collection)  # the first to register is the last to run


def _skip_last_collection() -> None:
    """Leave the libraries' objects to the operating system, unless a plugin may have a file that only that closes."""
    families = sys.modules.get("psgdsim.scenario.parts.families")
    if families is None or not families.has_imported_plugins():
        gc.freeze()
