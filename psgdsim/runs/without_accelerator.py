"""Keep a process that trains nothing, such as a real run's coordinator, off the local accelerators."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from importlib import import_module
from typing import Any

from psgdsim.base.lazy import jax
from psgdsim.base.xla.internals import has_started_backend
from psgdsim.base.xla.plugins import has_accelerator_plugin
from psgdsim.models.host import only_checking


@contextlib.contextmanager
def without_accelerator() -> Iterator[None]:
    """Build and check experiments on the CPU within a block; afterwards, the process may use any device again."""
    with only_checking(), _jax_on_cpu():
        yield


@contextlib.contextmanager
def _jax_on_cpu() -> Iterator[None]:
    """Restrict jax to the CPU backend; a host codec or a constant in a user's model can start a backend.

    Environment variables are left unchanged, because the ranks inherit the environment.
    """
    config: Any = jax.config
    platforms = config.jax_platforms
    if platforms == "cpu" or has_started_backend() or not has_accelerator_plugin():
        yield
        return
    config.update("jax_platforms", "cpu")
    try:
        yield
    finally:
        config.update("jax_platforms", platforms)
        if has_started_backend():  # jax chooses its backends only while it has none
            import_module("jax.extend.backend").clear_backends()
