"""The memory that a model's parameters, gradients and optimizer state take on each device.

Source: Rajbhandari et al., "ZeRO: Memory Optimizations Toward Training Trillion Parameter Models", arXiv 1910.02054,
section 3.1 and figure 1.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from psgdsim.base.lazy import jax
from psgdsim.core.task import Task
from psgdsim.strategies.capabilities import Shard

FLOAT32: Final = 4


class DeviceMemory(NamedTuple):
    """The bytes on one device; the optimizer's include the float32 copy of 16-bit parameters."""

    parameters: int
    gradients: int
    optimizer: int

    @property
    def total(self) -> int:
        """The sum of the three [byte]."""
        return sum(self)


def device_memory(task: Task, shard: Shard | None, world_size: int) -> DeviceMemory:
    """Return the memory of one worker; frozen parameters have no gradients and no optimizer state."""
    state = jax.eval_shape(lambda: task.init.function(0, None))
    trained, prepared = jax.tree.leaves(state.params), task.model.setup.prepared
    gradients = sum(int(leaf.size * leaf.dtype.itemsize) for leaf in trained)
    frozen = 0 if prepared is None else prepared.num_frozen * min(leaf.dtype.itemsize for leaf in trained)
    master = [leaf for leaf in trained if leaf.dtype.itemsize < FLOAT32]
    moments = [leaf for leaf in jax.tree.leaves(state.opt_state) if leaf.ndim]
    optimizer = sum(leaf.size * max(FLOAT32, leaf.dtype.itemsize) for leaf in master + moments)
    num = 1 if shard is None else shard.group_size(world_size)
    parts = num if shard is not None and shard.stage == 3 else 1
    return DeviceMemory(-(-(gradients + frozen) // parts), -(-gradients // num), -(-optimizer // num))
