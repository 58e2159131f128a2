"""The only use of jax's private API. Each function has a safe answer in case jax changes that API."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator
from typing import Any


def has_started_backend() -> bool:
    """Return whether jax may have started a backend, and hence threads, in this process; True if unknown.

    Takes no lock and imports nothing, so a call is safe directly after a fork. jax's public functions start a backend.
    """
    return "jax" in sys.modules and bool(getattr(sys.modules.get("jax._src.xla_bridge"), "_backends", True))


@contextlib.contextmanager
def before_cache_reads(hook: Callable[[str], None]) -> Iterator[None]:
    """Call `hook` with a program's key before jax looks for the program on disk; never, if jax has changed that."""
    cache: Any = sys.modules.get("jax._src.compilation_cache")
    read = getattr(cache, "get_executable_and_time", None)
    if read is None:
        yield
        return

    def hooked(*arguments: Any, **keywords: Any) -> Any:
        if arguments and isinstance(arguments[0], str):
            hook(arguments[0])
        return read(*arguments, **keywords)

    cache.get_executable_and_time = hooked
    try:
        yield
    finally:
        cache.get_executable_and_time = read
