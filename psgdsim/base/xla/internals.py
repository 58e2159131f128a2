"""The only use of jax's private API. Each function has a safe answer for a version of jax that has changed it."""

from __future__ import annotations

import sys


def has_started_backend() -> bool:
    """Return whether jax may have started a backend, and so its threads, in this process; True if that is unknown.

    Takes no lock and imports nothing, so it is safe directly after a fork. jax's public functions start a backend.
    """
    return "jax" in sys.modules and bool(getattr(sys.modules.get("jax._src.xla_bridge"), "_backends", True))
