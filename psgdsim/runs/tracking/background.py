"""Background processes that log a run to trackers while this process executes the run."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import copy_context
from pathlib import Path
from threading import Event, Thread
from typing import Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.output.log import logger, messages_to
from psgdsim.base.system.processes import start_module
from psgdsim.base.system.streams import reserve_stdin, reserve_stdout
from psgdsim.runs.results import load_run

FINISH_TIMEOUT: Final = 60.0
"""How long the end of a run waits for each tracker to write the rest [s]."""


@contextmanager
def track_in_background(folder: Path, names: Sequence[str]) -> Iterator[None]:
    """Log the run inside the block to trackers; `folder` need not exist yet. Tracker failures only warn."""
    # Libraries' output is discarded. Ctrl-C ends the run, but a detached tracker can still record its status.
    processes = [start_module(__name__, folder, name, stderr=subprocess.DEVNULL, is_detached=True) for name in names]
    listeners = [
        Thread(target=copy_context().run, args=(_forward_messages, process), daemon=True) for process in processes
    ]
    for listener in listeners:
        listener.start()
    try:
        yield
    finally:
        for process in processes:
            assert process.stdin is not None
            process.stdin.close()
        for name, listener in zip(names, listeners, strict=True):
            listener.join(FINISH_TIMEOUT)
            if listener.is_alive():
                logger.info(f"{name} is still busy and finishes in the background")


def _forward_messages(process: subprocess.Popen[str]) -> None:
    assert process.stdout is not None
    for line in process.stdout:
        logger.info(line.rstrip("\n"))
    process.wait()


def main() -> None:
    """Run a tracker process; the end of standard input signals the end of the run."""
    from psgdsim.runs.tracking.follow import POLL_INTERVAL, follow

    folder, name = Path(sys.argv[1]), sys.argv[2]
    out = reserve_stdout()
    lifeline = reserve_stdin()

    def send(line: str) -> None:
        with suppress(BrokenPipeError):  # the run was killed
            out.write(f"{line}\n")

    def await_end() -> None:
        lifeline.read(1)  # in a thread: Windows cannot select on a pipe
        ended.set()

    ended, is_over = Event(), False
    Thread(target=await_end, daemon=True).start()
    while not _has_begun(folder):
        if is_over:
            return
        is_over = ended.wait(POLL_INTERVAL)
    try:
        with messages_to(send):
            follow(folder, name, ended.wait)
    except Exception as error:  # whatever the library raises
        reason = " ".join(str(error).split()) or type(error).__name__
        send(f"{name} has failed, and the run continues without it: {reason}")


def _has_begun(folder: Path) -> bool:
    """Whether the run has started and can no longer be rejected, which would remove the run folder."""
    try:
        summary = load_run(folder).summary
    except PsgdsimError:
        return False
    return bool(summary["status"] != "running" or summary["steps"])


if __name__ == "__main__":
    main()
