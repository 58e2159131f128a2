"""Recognize the random generators of Python, numpy and PyTorch, and read their states."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any, Final

from psgdsim.base.arrays.tensors import is_instance_lazy

_LOCATIONS: Final = {
    "Python": ("random", "_inst"),
    "numpy": ("numpy.random.mtrand", "_rand"),
    "PyTorch": ("torch", "default_generator"),
}


def global_generators() -> dict[str, Any]:
    """Return the generators behind the libraries' random functions, by library; None for one that is not imported."""
    return {library: getattr(sys.modules.get(module), name, None) for library, (module, name) in _LOCATIONS.items()}


def is_global_generator(value: object) -> bool:
    """Return whether a generator is one of `global_generators`."""
    return any(value is generator for generator in global_generators().values())


def generator_state(value: Any) -> Any:
    """Return the state of a random generator; None for any other value."""
    if is_instance_lazy(value, "numpy.random", "Generator"):
        return value.bit_generator.state
    if is_instance_lazy(value, "numpy.random", "RandomState"):
        return value.get_state(legacy=False)
    if is_instance_lazy(value, "random", "Random"):
        with suppress(NotImplementedError):  # the system's generator has none
            return value.getstate()
    return value.get_state() if is_instance_lazy(value, "torch", "Generator") else None


def set_generator_state(generator: Any, state: Any) -> None:
    """Give a generator a result of `generator_state`."""
    if is_instance_lazy(generator, "numpy.random", "Generator"):
        generator.bit_generator.state = state
    elif is_instance_lazy(generator, "random", "Random"):
        generator.setstate(state)
    else:
        generator.set_state(state)
