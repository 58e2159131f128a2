"""Let a script that says `cuda` and `nccl` run on the CPU, over gloo."""

from __future__ import annotations

from psgdsim.scripts.watcher.reporter import Reporter


def install(_reporter: Reporter) -> None:
    """Redirect CUDA to the CPU."""
