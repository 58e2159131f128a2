"""Compute the values of a simulated run; virtual time does not depend on how they are computed."""

from __future__ import annotations

from typing import Any, Protocol

from psgdsim.core.node import Kernel
from psgdsim.sim.values.handles import Computed, Digests, Value, known, numbers, unwrap, wrap

__all__ = ["Computed", "Digests", "Value", "Values", "known", "numbers", "unwrap", "wrap"]


class Values(Protocol):
    """A backend that computes the values of a run."""

    def call(self, kernel: Kernel, arguments: tuple[Any, ...]) -> Any:
        """Return the result of a kernel, a pytree of handles; it may be computed later."""

    def read(self, value: Any) -> Any:
        """Return the contents of a value, or of a pytree of values."""
