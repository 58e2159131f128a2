"""jax, numpy, optax and psutil, imported on first use so that `--help`, `check` and `list` start quickly.

Write `from psgdsim.base.lazy import jax, jnp, np`, and use the modules only inside functions and in annotations that
are not evaluated. Type checkers see the real modules.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

__all__ = ["flatten_util", "jax", "jnp", "np", "optax", "psutil"]


class LazyModule:
    """A proxy that imports a module when an attribute is first read.

    From then on the proxy shares the module's namespace: attributes are found without a call, and a patch of either is
    seen by both. No lock is needed, because the import system has a lock and loading twice changes nothing.
    """

    __slots__ = ("__dict__", "_module_name")

    def __init__(self, name: str) -> None:
        self._module_name = name

    def __getattr__(self, name: str) -> Any:
        # doctest, inspect and pydantic probe all globals of a module for special names, which must not import anything.
        if name.startswith("_") and name != "__version__":
            raise AttributeError(name)
        module = import_module(self._module_name)
        self.__dict__ = vars(module)
        return getattr(module, name)

    def __repr__(self) -> str:
        return f"<lazy module {self._module_name!r}>"


if TYPE_CHECKING:
    import jax
    import jax.numpy as jnp
    import numpy as np
    import optax
    import psutil
    from jax import flatten_util
else:
    flatten_util = LazyModule("jax.flatten_util")
    jax = LazyModule("jax")
    jnp = LazyModule("jax.numpy")
    np = LazyModule("numpy")
    optax = LazyModule("optax")
    psutil = LazyModule("psutil")
