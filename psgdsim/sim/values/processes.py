"""Multi-process simulation: each process runs the whole clock and computes the rows on the local devices.

The processes synchronize inside compiled programs, so all must run the same programs in the same order. Code that is
triggered by wall time or by a signal must therefore not compute on sharded arrays.
"""

from __future__ import annotations

import contextlib
import gc
from collections.abc import Iterator
from typing import Any, Final

import numpy as np

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.lazy import jax

JOIN_TIMEOUT: Final = 120
"""The timeout for the other processes to join, and to leave [s]."""

GC_INTERVAL_STEPS: Final = 256
"""The number of steps between garbage collections, which all processes make at the same point."""


@contextlib.contextmanager
def process_group(address: str, rank: int, size: int, gpus: list[int] | None) -> Iterator[None]:
    """Join a group of processes whose first listens at `address`; jax must not have computed anything yet."""
    config: Any = jax.config
    config.update("jax_enable_preemption_service", False)  # it would take SIGTERM for itself
    # Collectives only meet if all processes run the very same program, down to the Python call stacks that jax notes
    # in it. Those of the first process, which writes the run folder, differ; so may those of a cached program.
    config.update("jax_traceback_in_locations_limit", 0)
    config.update("jax_enable_compilation_cache", False)
    bind_address = address if address.startswith("127.") else None
    try:
        jax.distributed.initialize(
            address,
            size,
            rank,
            gpus,
            cluster_detection_method="deactivate",
            initialization_timeout=JOIN_TIMEOUT,
            shutdown_timeout_seconds=JOIN_TIMEOUT,
            coordinator_bind_address=bind_address,
        )
    except RuntimeError as error:
        raise PsgdsimError(f"--distributed: process {rank} cannot meet the others at {address}: {error}") from None
    gc.disable()  # garbage collection affects what is computed: see `end_step`
    _is_joined.append(True)
    try:
        yield
    finally:
        leave_group()


_is_joined: list[bool] = []
"""Not empty within `process_group`; processes that a user's own code has connected each simulate by themselves."""


def is_distributed() -> bool:
    """Whether this process simulates together with others."""
    return bool(_is_joined)


def leave_group() -> None:
    """Leave the group and continue as a single process."""
    if is_distributed():
        _is_joined.clear()
        gc.enable()
        distributed: Any = jax.distributed
        distributed.shutdown()


def all_gather(number: int) -> list[int]:
    """All-gather one number, from 0 to 2**32 - 1, from each process."""
    from jax.experimental.multihost_utils import process_allgather

    return [int(value) for value in process_allgather(np.uint32(number))]


def end_step(step: int, signum: int) -> int:
    """Given this process's signal, return the signal that any process has received; 0 for none."""
    if step % GC_INTERVAL_STEPS == 0:
        gc.collect()
    return max(all_gather(signum))
