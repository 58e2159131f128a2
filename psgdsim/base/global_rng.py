"""Seed the global random generators, which PyTorch's modules and users' transforms draw from."""

from __future__ import annotations

import contextlib
import random
import threading
from collections.abc import Iterator

from psgdsim.base.lazy import np

_LOCK = threading.RLock()
"""jax runs callbacks in threads of its own, and the generators belong to the whole process."""


@contextlib.contextmanager
def seeded(seed: int) -> Iterator[None]:
    """Seed the generators of PyTorch (CPU), numpy and Python for a block, and restore them afterwards."""
    import torch

    with _LOCK:
        of_torch, of_numpy, of_python = torch.get_rng_state(), np.random.get_state(), random.getstate()
        torch.default_generator.manual_seed(seed)
        np.random.seed(seed % 2**32)
        random.seed(seed)
        try:
            yield
        finally:
            torch.set_rng_state(of_torch)
            np.random.set_state(of_numpy)
            random.setstate(of_python)
