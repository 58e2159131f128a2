"""One clear error when data does not fit into memory."""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Iterator

from psgdsim.base.errors import DatasetError
from psgdsim.base.system.limits import address_limit


@contextlib.contextmanager
def within_memory(place: str) -> Iterator[None]:
    """Turn a lack of memory into a `DatasetError` that begins with a place and names the limit."""
    try:
        yield
    except (MemoryError, OSError) as error:
        if isinstance(error, OSError) and error.errno != errno.ENOMEM:
            raise DatasetError(f"{place}: {error}") from None
        limit = address_limit()
        available = "memory" if limit is None else f"the memory limit of {limit / 1e9:.1f} GB (ulimit -v)"
        raise DatasetError(
            f"{place}: the data does not fit into {available}: set stream: true, or allow more"
        ) from None
