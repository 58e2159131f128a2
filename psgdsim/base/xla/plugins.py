"""Whether jax has an accelerator plugin, and whether an accelerator is in use."""

from __future__ import annotations

import functools
import importlib.util
from importlib.metadata import entry_points

from psgdsim.base.lazy import jax


@functools.cache
def has_accelerator_plugin() -> bool:
    """Return whether jax may have a backend other than the CPU."""
    return bool(entry_points(group="jax_plugins")) or any(map(importlib.util.find_spec, ("jax_plugins", "libtpu")))


def default_platform() -> str:
    """Return where jax computes: `cpu`, `gpu` or `tpu`. Starts jax's backends only if there is a choice."""
    return str(jax.default_backend()) if has_accelerator_plugin() else "cpu"
