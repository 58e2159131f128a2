"""The parent of a rank on another machine: it kills all that the rank has started, however the rank or psgdsim ends.

The rank cannot do that itself after a crash, or while a library call holds the interpreter.
"""

from __future__ import annotations

import os
import select
import signal
import sys

from psgdsim.base.system import search_path
from psgdsim.base.system.processes import kill_group, start
from psgdsim.scripts.processes import PERIOD, WATCHER, how_ended


def main() -> int | str:
    """Run the watcher until it exits or standard input closes; return 0, or how it has ended."""
    for signum in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        signal.signal(signum, lambda number, _: sys.exit(128 + number))
    orders = select.poll()
    # The end of a pipe, or of the socket that some ssh servers use instead, shows without reading.
    orders.register(0, select.POLLHUP | getattr(select, "POLLRDHUP", 0))
    rank = start(WATCHER, process_group=0, env={**os.environ, "PYTHONUNBUFFERED": "1", **search_path.variables()})
    try:
        while rank.poll() is None and not orders.poll(1000 * PERIOD):
            pass
    finally:
        kill_group(rank.pid)
    code = rank.wait()
    return f"the rank {how_ended(code)}" if code < 0 else code


if __name__ == "__main__":
    sys.exit(main())
