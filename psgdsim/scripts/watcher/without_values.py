"""Run a script on fake tensors, as one rank of any number."""

from __future__ import annotations

from psgdsim.scripts.watcher.reporter import Refusal, Reporter


def install(_reporter: Reporter) -> None:
    """Refuse."""
    raise Refusal("script.values: false is not available")
