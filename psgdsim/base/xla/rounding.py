"""Subnormal numbers: jax's CPU code flushes them to zero, whereas numpy computes with them.

A per-thread CPU flag selects the behaviour. Setting it as jax does makes numpy return the same bits, so real mode can
add and scale arrays in numpy, without passing them to the compute thread (`benchmarks/real/host_kernels.py` measures
the gain). Python has no interface to the flag, so it is set at its offset in C's `fenv_t`. `is_like_jax` tests the
effect; where it fails, callers use jax.
"""

from __future__ import annotations

import ctypes
import functools
import platform
from collections.abc import Callable
from typing import Any, Final

from psgdsim.base.lazy import np

_Environment: Final = ctypes.c_uint32 * 16
"""Room for C's `fenv_t` on any platform."""

_FLAGS: Final = {"x86_64": (28, 0x8040), "aarch64": (0, 1 << 24)}
"""The offset of the control word in Linux's `fenv_t` [byte], and its flush-to-zero bits."""


@functools.cache
def _control() -> tuple[Any, int, int] | None:
    """Return the C library, the index of the control word among the words of `fenv_t`, and its flags; or None."""
    if platform.machine() not in _FLAGS or platform.system() != "Linux":
        return None
    place, bits = _FLAGS[platform.machine()]
    return ctypes.PyDLL(None), place // 4, bits  # keeps the interpreter's lock: the calls take nanoseconds


def as_jax(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a numpy function so that it flushes subnormals to zero, where supported, and overflows without a warning."""
    with np.errstate(all="ignore"):
        if (control := _control()) is None:
            return function(*arguments)
        (library, place, bits), environment = control, _Environment()
        library.fegetenv(environment)
        before = environment[place]
        environment[place] = before | bits
        library.fesetenv(environment)
        try:
            return function(*arguments)
        finally:
            environment[place] = before
            library.fesetenv(environment)


@functools.cache
def is_like_jax() -> bool:
    """Return whether `as_jax` works here."""
    one, other = (np.full(64, value, np.float32) for value in (1.5e-38, -1.4e-38))
    return not as_jax(np.add, one, other).any()
