"""Names for the values that interfaces pass around.

All are aliases of `Any`: a pytree has no static type, and in a simulation an array may be a handle whose numbers are
computed later. The names say what a function expects.
"""

from __future__ import annotations

from typing import Any, TypeAlias

Array: TypeAlias = Any
"""One array: of jax, of numpy, or a simulator's handle to one."""

Key: TypeAlias = Any
"""A random key of jax."""

PyTree: TypeAlias = Any
"""Arrays in nested dicts, lists and tuples."""

Params: TypeAlias = Any
"""A model's parameters, or a pytree of their shapes such as a gradient."""

Payload: TypeAlias = Any
"""The content of a message: a pytree of arrays, numbers and short strings."""
