"""Seed the libraries' global random generators for a user's factory, without importing the libraries."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from importlib.machinery import ModuleSpec
from operator import attrgetter
from types import ModuleType
from typing import Any, Final

from psgdsim.base import rng
from psgdsim.base.randomness.global_rng import RNG_LOCK, swap_in_numpy, swap_out_numpy

_RNG_ACCESSORS: Final = {
    "random": attrgetter("getstate", "setstate", "seed"),
    "numpy.random": attrgetter("get_state", "set_state", "seed"),
    "torch": attrgetter("get_rng_state", "set_rng_state", "default_generator.manual_seed"),
}
"""The functions that read, restore and seed each module's generator."""


def _swapping_accessors(module: ModuleType) -> tuple[Callable[..., Any], ...]:
    # The module may still be in its import, so that `np.random` would import it again.
    return partial(swap_out_numpy, module), partial(swap_in_numpy, module), module.seed


_LOCKED_ACCESSORS: Final = _RNG_ACCESSORS | {"numpy.random": _swapping_accessors}
"""The same for a block that has the generators to itself, which may be as short as the encoding of one message."""


@contextlib.contextmanager
def seeded_if_imported(seed: int, purpose: str) -> Iterator[None]:
    """Seed the generators of Python, numpy and PyTorch (CPU) for a block, and restore them afterwards.

    A library that the block itself imports is seeded right after the import.
    """
    with RNG_LOCK, _seeded(seed, purpose, _LOCKED_ACCESSORS):
        yield


def seeded_without_lock(seed: int, purpose: str) -> contextlib.AbstractContextManager[None]:
    """Like `seeded_if_imported`, for a block that waits for other threads, which seed the generators for themselves."""
    return _seeded(seed, purpose, _RNG_ACCESSORS)


@contextlib.contextmanager
def _seeded(seed: int, purpose: str, accessors: Mapping[str, Callable[[ModuleType], Any]]) -> Iterator[None]:
    saved: list[tuple[Callable[[Any], None], Any]] = []

    def seed_module(name: str, module: ModuleType) -> None:
        read, restore, set_seed = accessors[name](module)
        saved.append((restore, read()))
        set_seed(rng.derive(seed, f"{purpose} by {name}") % 2**32)

    hook = _SeedingImportHook(seed_module)
    sys.meta_path.insert(0, hook)
    try:
        for name in accessors:
            if (module := sys.modules.get(name)) is not None:
                seed_module(name, module)
        yield
    finally:
        sys.meta_path.remove(hook)
        for restore, state in reversed(saved):
            restore(state)


class _SeedingImportHook:
    """An import hook that calls a function after one of `_RNG_ACCESSORS` has been imported."""

    def __init__(self, on_import: Callable[[str, ModuleType], None]) -> None:
        self._on_import = on_import

    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Return the spec that the other finders give, with a loader that calls `on_import` after loading."""
        if name not in _RNG_ACCESSORS:
            return None
        later = sys.meta_path[sys.meta_path.index(self) + 1 :]
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in later)), None)
        loader: Any = spec and spec.loader
        if loader is None:
            return spec
        execute = loader.exec_module

        def exec_module(module: ModuleType) -> None:
            loader.exec_module = execute
            execute(module)
            if self in sys.meta_path and module.__name__ == name:
                self._on_import(name, module)

        loader.exec_module = exec_module
        return spec
