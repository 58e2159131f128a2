"""The memory that a model's parameters, gradients and optimizer state take on each device, and in a checkpoint.

Source: Rajbhandari et al., "ZeRO: Memory Optimizations Toward Training Trillion Parameter Models", arXiv 1910.02054,
section 3.1 and figure 1.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from psgdsim.base.arrays.trees import array_nbytes
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, PyTree
from psgdsim.core.task import Task
from psgdsim.scenario.schema import Scenario
from psgdsim.strategies.capabilities import Shard
from psgdsim.strategies.common.master_copies import (
    float32_nbytes,
    low_precision_params,
    master_copy_nbytes,
    optimizer_moments,
)

_SERVER_OPTIMIZES: Final = frozenset({"parameter_server", "gradient_coding", "lag", "laq"})
"""The strategies whose workers only compute gradients, except that `cached_reads` also applies them to a copy."""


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
    stored = sum(map(array_nbytes, trained))
    frozen = _frozen_nbytes(task, trained)
    optimizer = sum(map(float32_nbytes, low_precision_params(state) + optimizer_moments(state)))
    if shard is None:
        return DeviceMemory(stored + frozen, stored, optimizer)
    computed = _nbytes_as(trained, shard.param_dtype)
    if computed < stored:  # the stored parameters are then the optimizer's master copy
        optimizer += stored
    parameters = computed + frozen
    gradients = _nbytes_as(trained, shard.gradient_dtype)
    num = shard.group_size(world_size)
    return DeviceMemory(
        _shard_nbytes(parameters, num) if shard.stage == 3 else parameters,
        _shard_nbytes(gradients, num) if shard.stage >= 2 else gradients,
        _shard_nbytes(optimizer, num),
    )


def worker_memory(scenario: Scenario, task: Task) -> DeviceMemory:
    """Return `device_memory` under a scenario's strategy, without the optimizer if only a server has one."""
    strategy = scenario.strategy
    memory = device_memory(task, strategy.build().models.shard, scenario.world_size)
    is_on_server = strategy.kind in _SERVER_OPTIMIZES and not strategy.parameters.get("cached_reads")
    return memory._replace(optimizer=0) if is_on_server else memory


def _frozen_nbytes(task: Task, trained: Sequence[Array]) -> int:
    if (prepared := task.model.setup.prepared) is None:
        return 0
    dtypes = [task.model.facts.frozen_dtype or leaf.dtype for leaf in trained]
    return prepared.num_frozen * min(int(jnp.dtype(dtype).itemsize) for dtype in dtypes)


def _nbytes_as(arrays: Sequence[Array], dtype: str | None) -> int:
    return sum(int(array.size * jnp.dtype(dtype or array.dtype).itemsize) for array in arrays)


def state_nbytes(state: PyTree) -> int:
    """Return the size of a program's state [byte], with optimizers counted as in `device_memory`.

    An array that occurs several times counts once.
    """
    sizes = {id(leaf): array_nbytes(leaf) for leaf in jax.tree.leaves(state) if hasattr(leaf, "dtype")}
    return sum(sizes.values()) + master_copy_nbytes(state)


def _shard_nbytes(nbytes: int, num: int) -> int:
    return -(-nbytes // num)


def shard_group_size(scenario: Scenario) -> int:
    """Return the number of ranks that divide a model; each exchanges its shard with one rank of every other group."""
    shard = scenario.strategy.build().models.shard
    return 1 if shard is None else int(shard.group_size(scenario.world_size))
