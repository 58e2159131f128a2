"""Seed the global random generators, which PyTorch's modules and users' transforms draw from."""

from __future__ import annotations

import contextlib
import random
import threading
from collections.abc import Iterator
from typing import Any

from psgdsim.base.lazy import np

RNG_LOCK = threading.RLock()
"""jax runs callbacks in separate threads, and the generators belong to the whole process."""

_NUMPY_SEED_MASK = 0x9E3779B9
"""PyTorch and numpy have the same generator, and would draw the same numbers from the same seed."""

_spare_generators: list[Any] = []
"""Stand-ins for numpy's generator, whose state takes as long to save and restore as five samples to read."""


def seed_all(seed: int) -> None:
    """Seed the generators of PyTorch (CPU), numpy and Python."""
    import torch

    torch.default_generator.manual_seed(seed)
    np.random.seed(seed % 2**32 ^ _NUMPY_SEED_MASK)
    random.seed(seed)


def get_states() -> tuple[Any, ...]:
    """Return the states of the generators that `seed_all` seeds."""
    import torch

    return torch.get_rng_state(), np.random.get_state(), random.getstate()


def set_states(saved: tuple[Any, ...]) -> None:
    """Restore the generators from a result of `get_states`."""
    import torch

    torch.set_rng_state(saved[0])
    np.random.set_state(saved[1])
    random.setstate(saved[2])


@contextlib.contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Seed the generators for a block, and restore them afterwards."""
    import torch

    with RNG_LOCK:
        torch_state, numpy_generator, python_state = torch.get_rng_state(), swap_out_numpy(np.random), random.getstate()
        seed_all(seed)
        try:
            yield
        finally:
            torch.set_rng_state(torch_state)
            swap_in_numpy(np.random, numpy_generator)
            random.setstate(python_state)


def swap_out_numpy(numpy: Any) -> Any:
    """Replace the global bits of the module `numpy.random` by a stand-in, and return them; needs `RNG_LOCK`."""
    original = numpy.get_bit_generator()
    numpy.set_bit_generator(_spare_generators.pop() if _spare_generators else numpy.MT19937())
    return original


def swap_in_numpy(numpy: Any, original: Any) -> None:
    """Undo `swap_out_numpy`, given its result."""
    used = numpy.get_bit_generator()
    numpy.set_bit_generator(original)
    if type(used) is numpy.MT19937:  # the user's code may have put in another kind
        _spare_generators.append(used)
