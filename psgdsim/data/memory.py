"""The limit on a process's memory (`ulimit -v`), and one clear error when data does not fit under it."""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Iterator

from psgdsim.base.errors import DatasetError


def address_limit() -> int | None:
    """Return the limit on this process's address space [byte], if there is one."""
    try:
        import resource
    except ImportError:  # Windows
        return None
    limit = resource.getrlimit(resource.RLIMIT_AS)[0]
    return None if limit == resource.RLIM_INFINITY else limit


@contextlib.contextmanager
def within_memory(place: str) -> Iterator[None]:
    """Turn a lack of memory into a `DatasetError` that begins with a place and names the limit."""
    try:
        yield
    except (MemoryError, OSError) as error:
        if isinstance(error, OSError) and error.errno != errno.ENOMEM:
            raise DatasetError(f"{place}: {error}") from None
        limit = address_limit()
        room = "memory" if limit is None else f"the memory limit of {limit / 1e9:.1f} GB (ulimit -v)"
        raise DatasetError(f"{place}: the data does not fit into {room}: set stream: true, or allow more") from None
