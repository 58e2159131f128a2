"""The memory that a model's parameters, gradients and optimizer state take on each device, and in a checkpoint.

Source: Rajbhandari et al., "ZeRO: Memory Optimizations Toward Training Trillion Parameter Models", arXiv 1910.02054,
section 3.1 and figure 1.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, PyTree
from psgdsim.core.task import Task, TrainState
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
    trained = jax.tree.leaves(state.params)
    gradients = sum(map(_nbytes, trained))
    parameters = gradients
    if (prepared := task.model.setup.prepared) is not None:
        parameters += prepared.num_frozen * min(leaf.dtype.itemsize for leaf in trained)
    optimizer = sum(map(_in_float32, _masters(state) + _moments(state)))
    num = 1 if shard is None else shard.group_size(world_size)
    if shard is not None and shard.stage == 3:
        parameters = _part(parameters, num)
    return DeviceMemory(parameters, _part(gradients, num), _part(optimizer, num))


def state_nbytes(state: PyTree) -> int:
    """Return the size of a program's state [byte], with its optimizers counted as in `device_memory`.

    An array that occurs several times counts once.
    """
    sizes = {id(leaf): _nbytes(leaf) for leaf in jax.tree.leaves(state) if hasattr(leaf, "dtype")}
    masters: dict[int, int] = {}
    for part in jax.tree.leaves(state, is_leaf=lambda part: isinstance(part, TrainState)):
        if isinstance(part, TrainState):
            sizes |= {id(leaf): _in_float32(leaf) for leaf in _moments(part)}
            masters |= {id(leaf): _in_float32(leaf) for leaf in _masters(part)}
    return sum(sizes.values()) + sum(masters.values())


def _masters(state: TrainState) -> list[Array]:
    """Return the parameters of which an optimizer keeps a copy in float32."""
    return [leaf for leaf in jax.tree.leaves(state.params) if leaf.dtype.itemsize < FLOAT32]


def _moments(state: TrainState) -> list[Array]:
    return [leaf for leaf in jax.tree.leaves(state.opt_state) if getattr(leaf, "shape", ())]


def _nbytes(array: Array) -> int:
    return int(math.prod(array.shape) * array.dtype.itemsize)


def _in_float32(array: Array) -> int:
    """Return the size of an array in float32, or in its own type if that is wider [byte]."""
    return max(_nbytes(array), FLOAT32 * int(math.prod(array.shape)))


def _part(nbytes: int, num: int) -> int:
    return -(-nbytes // num)
