"""The output of a worker or relay process: status lines on standard output, problems on standard error."""

from __future__ import annotations

import contextlib
import logging
import sys
from collections.abc import Iterator
from typing import TextIO

from psgdsim.base.output.log import logger


def write_line(stream: TextIO | None, line: str) -> None:
    """Write a line at once. A closed or missing stream is no reason to stop."""
    if stream is not None:
        with contextlib.suppress(OSError):
            stream.write(f"{line}\n")
            stream.flush()


class _WorkerConsoleHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        stream = sys.stderr if record.levelno >= logging.WARNING else sys.stdout
        write_line(stream, record.getMessage())


@contextlib.contextmanager
def printing_logs(level: int) -> Iterator[None]:
    """Print the logger's messages of at least this level within the block."""
    public = logging.getLogger(logger.name)
    handler = _WorkerConsoleHandler(level)
    public.addHandler(handler)
    try:
        yield
    finally:
        public.removeHandler(handler)
