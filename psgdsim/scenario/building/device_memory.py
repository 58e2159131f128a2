"""The memory that a model's parameters, gradients and optimizer state take on each device, and in a checkpoint.

Source: Rajbhandari et al., "ZeRO: Memory Optimizations Toward Training Trillion Parameter Models", arXiv 1910.02054,
section 3.1 and figure 1.
"""

from __future__ import annotations

from typing import NamedTuple

from psgdsim.base.lazy import jax
from psgdsim.base.types import PyTree
from psgdsim.core.task import Task
from psgdsim.strategies.capabilities import Shard
from psgdsim.strategies.common.master_copies import implied_nbytes, in_float32, masters, moments, nbytes_of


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
    trained = jax.tree.leaves(state.params)
    gradients = sum(map(nbytes_of, trained))
    parameters = gradients
    if (prepared := task.model.setup.prepared) is not None:
        parameters += prepared.num_frozen * min(leaf.dtype.itemsize for leaf in trained)
    optimizer = sum(map(in_float32, masters(state) + moments(state)))
    if shard is None:
        return DeviceMemory(parameters, gradients, optimizer)
    num = shard.group_size(world_size)
    return DeviceMemory(
        _part(parameters, num) if shard.stage == 3 else parameters,
        _part(gradients, num) if shard.stage >= 2 else gradients,
        _part(optimizer, num),
    )


def state_nbytes(state: PyTree) -> int:
    """Return the size of a program's state [byte], with its optimizers counted as in `device_memory`.

    An array that occurs several times counts once.
    """
    sizes = {id(leaf): nbytes_of(leaf) for leaf in jax.tree.leaves(state) if hasattr(leaf, "dtype")}
    return sum(sizes.values()) + implied_nbytes(state)


def _part(nbytes: int, num: int) -> int:
    return -(-nbytes // num)
