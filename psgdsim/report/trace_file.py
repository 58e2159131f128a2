"""The content of a run's `trace.json`, whether the run has written the file or has deferred it."""

from __future__ import annotations

from pathlib import Path

from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.io.file_list import checked, rewriting
from psgdsim.runs.results import load_run
from psgdsim.runs.results.timeline import TRACE_FILE, is_deferred, simulate_again, trace_chunks


def read_trace(folder: Path) -> bytes:
    """Return the content of a run's timeline.

    Raises:
        OSError: the file cannot be read.
        PsgdsimError: the file is damaged, or cannot be made.
    """
    if not is_deferred(folder):
        return checked(folder / TRACE_FILE).read_bytes()
    run = load_run(folder)
    return b"".join(trace_chunks(simulate_again(run), run.summary["world_size"]))


def store_trace(folder: Path) -> None:
    """Write a run's timeline if it was deferred; raises as `read_trace` does."""
    if is_deferred(folder):
        content = read_trace(folder)
        with rewriting(folder / TRACE_FILE) as path:
            write_atomically(path, lambda file: file.write(content))
