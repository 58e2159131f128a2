"""Backends that compute the values of a simulated run; virtual time does not depend on the backend.

A program holds `handles` instead of arrays. The node passes each kernel call to a `ValueBackend`, which returns new
handles. `eager` computes at once, `tape` later in a compiled loop, `parallel` and `async_torch` overlap the gradients
of different ranks, `vectorized` batches all ranks into one call, and `shapes` infers only shapes. Read `handles` first,
then `eager`.
"""

from __future__ import annotations

from typing import Protocol

from psgdsim.base.types import PyTree
from psgdsim.core.node import Kernel
from psgdsim.sim.values.handles import (
    Arguments,
    Computed,
    DigestCache,
    Value,
    contents_if_ready,
    to_numpy,
    unwrap,
    wrap,
)

__all__ = ["Computed", "DigestCache", "Value", "ValueBackend", "contents_if_ready", "to_numpy", "unwrap", "wrap"]


class ValueBackend(Protocol):
    """A backend that computes the values of a run."""

    def call(self, kernel: Kernel, arguments: Arguments) -> PyTree:
        """Return the result of a kernel as a pytree of handles; the contents may be computed later."""

    def read(self, value: PyTree) -> PyTree:
        """Return the contents of a value, or of a pytree of values."""
