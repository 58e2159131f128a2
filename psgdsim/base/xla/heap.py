"""Settings of glibc's malloc for a process that allocates and frees the same large arrays in every step."""

from __future__ import annotations

import ctypes
import platform
from typing import Final

_TRIM_THRESHOLD, _TOP_PAD, _MMAP_THRESHOLD, _ARENA_MAX = -1, -2, -3, -8  # of malloc.h

_SETTINGS: Final = (
    (_TRIM_THRESHOLD, 2**30),
    (_TOP_PAD, 2**26),
    (_MMAP_THRESHOLD, 2**25),
    (_ARENA_MAX, 1),  # other arenas than the first hold no block above 64 MiB
)

_FOR_LARGE_BLOCKS: Final = _MMAP_THRESHOLD, 2**29  # glibc before 2.35 refuses it, and keeps the value above

LARGE_MODEL_NBYTES: Final = 2**27
"""From this model size, ranks should not keep large blocks.

malloc seldom reuses the hole of an aligned array for the next array, so the heap grows to twice the live arrays,
which then costs more than the page faults do.
"""


def keep_freed_memory(*, keeps_large: bool = True) -> None:
    """Make malloc retain the memory that jax frees; otherwise every step incurs page faults again.

    Call this function before any thread starts, or a gradient's working memory is retained only up to 64 MiB.

    Args:
        keeps_large: whether to retain blocks above 32 MiB too.
    """
    if platform.libc_ver()[0] == "glibc":
        for option, value in (*_SETTINGS, _FOR_LARGE_BLOCKS) if keeps_large else _SETTINGS:
            ctypes.CDLL(None).mallopt(option, value)
