"""The time and the traffic of a gradient whose model is divided among a group of ranks, for a model without values.

A unit is a part of the model, as a block is in FSDP. A unit's parameters are gathered while the previous unit is
computed: in the forward pass, and with stage 3 again in the backward pass. The unit's gradient is then reduce-scattered
within the group, and each shard is averaged across the groups. A group performs one collective at a time.
With `double_buffer`, only the average across groups is late. A single group has no such average, so it delays its
last reduce-scatters instead.

Source: Rajbhandari et al., "ZeRO", SC 2020, arXiv 1910.02054, section 7; Zhao et al., "PyTorch FSDP", VLDB 2023, arXiv
2304.11277, sections 3.2 and 3.3.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, Params
from psgdsim.core.collectives.base import CollectiveGroup
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.core.node import Job, Kernel, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.capabilities import Shard
from psgdsim.strategies.common.coders import MeanCoder
from psgdsim.strategies.common.ops import placeholder_kernel
from psgdsim.strategies.common.subgroup import SubgroupNode
from psgdsim.strategies.sync.overlap import BackgroundAverager
from psgdsim.strategies.sync.shard_units import (
    ShardUnit,
    compute_schedule,
    drop_update_collectives,
    model_units,
    schedule_without_gathers,
    shards_kernel,
)


@dataclass(frozen=True)
class ShardingConfig:
    """A `Shard`, and the amount that the groups' rings forward at once [byte]; None for whole parts."""

    shard: Shard
    chunk: float | None = None

    def check(self, world_size: int) -> int:
        """Return the number of groups, or raise `ValueError`."""
        group = self.shard.group_size(world_size)
        if world_size % group:
            raise ValueError(f"shard.group: expected a divisor of world_size ({world_size}); got {group}")
        return world_size // group

    def peers(self, node: Node, ranks: range) -> range:
        """Return the members of `ranks` that hold the same shard as `node`."""
        group = self.shard.group_size(node.world_size)
        return ranks[node.rank % group :: group]

    def divides_model(self, task: Task) -> bool:
        """Return whether a task's model is divided. One with values stays whole, because shards only take time."""
        return not task.model.facts.has_values

    async def init(self, node: Node, task: Task, *arguments: Any) -> TrainState:
        """Return the result of `Task.init`, for one shard of each array if the model is divided."""
        state: TrainState = await node.compute(task.init, *arguments)
        if self.divides_model(task):
            shards = await node.compute(shards_kernel(task), state.params, self.shard.group_size(node.world_size))
            state = await node.compute(task.start, shards)
        return state


class ShardedGradient:
    """Simulates a sharded gradient: spends the compute time and runs the collectives, without values.

    Args:
        node: this rank.
        task: a task without values.
        sharding: the settings.
        peers: the ranks with which this rank averages its shard, unit by unit.
        coder: makes the coder of one unit, given the node of the peers.
        casts: whether the task's codec, a cast, applies to the reduce-scatters.
        is_late: whether a call leaves the messages of the update to `exchange`.

    Attributes:
        summed_shards: this rank's shards of the gradient, in the type in which groups exchange them.
    """

    def __init__(
        self,
        node: Node,
        task: Task,
        sharding: ShardingConfig,
        peers: range,
        coder: Callable[[Node], MeanCoder],
        *,
        casts: bool = False,
        is_late: bool = False,
    ) -> None:
        self._node = node
        self._cast = task.uplink if casts else None
        self._shard = sharding.shard
        self._stage = sharding.shard.stage
        group = sharding.shard.group_size(node.world_size)
        first = node.rank - node.rank % group
        self._group = CollectiveGroup(node, range(first, first + group))
        self._chunk = sharding.chunk or math.inf
        self._units = model_units(task)
        self._channels: list[BackgroundAverager] = []  # by unit; none if there is only one group
        if len(peers) > 1:
            peer_node = SubgroupNode(node, peers)
            self._channels = [
                BackgroundAverager(peer_node, coder(peer_node), f"shard {i}") for i in range(len(self._units))
            ]
        self._schedule = list(compute_schedule(self._units, self._stage, task.accumulation))
        if not self._shard.collectives:
            self._schedule = schedule_without_gathers(self._units, task.accumulation, is_by_unit=bool(self._channels))
        elif is_late:
            self._schedule = drop_update_collectives(self._schedule, len(self._units), self._stage)
        self._last_queued: Job | None = None

    async def start(self, shards: Params) -> None:
        """Make the vectors that stand for the units, and initialize the codec states."""
        node = self._node
        summed, gathered = self._shard.gradient_dtype, self._shard.param_dtype
        self._gradients = [await node.compute(_ZERO_VECTOR, unit.trained, summed or unit.dtype) for unit in self._units]
        self._params = [
            await node.compute(_ZERO_VECTOR, self._num_gathered(unit), gathered or unit.dtype) for unit in self._units
        ]
        if not self._shard.collectives:
            self._barrier = await node.compute(_ZERO_VECTOR, self._shard.group_size(node.world_size), "uint8")
        if self._cast is not None:
            self._cast_state = await node.compute(self._cast.init, self._gradients[0])  # it has no arrays
        self.summed_shards: Params = await node.compute(_AS_TYPE, shards, summed) if summed else shards
        leaves = jax.tree.leaves(self.summed_shards)
        for channel, unit in zip(self._channels, self._units, strict=False):
            await channel.start(unit.select_leaves(leaves))

    def _num_gathered(self, unit: ShardUnit) -> int:
        """Return the length of a unit's all-gather; below stage 3, each rank has all frozen parameters."""
        return unit.trained + (unit.frozen if self._stage == 3 else 0)

    async def __call__(self, ids: Array, step: int) -> tuple[Array, Params]:
        """Return a loss and a gradient without values."""
        node = self._node
        leaves = jax.tree.leaves(self.summed_shards)
        last_backward = len(self._schedule) - len(self._units)
        loss = await node.compute(_BEGIN_GRADIENT, ids)
        gathering = self._start_gather(0, step)
        averaging = None
        for i, work in enumerate(self._schedule):
            await _wait_for_jobs(gathering)
            gathering = self._start_gather(i + 1, step)
            await node.compute(_slice_kernel(work.name), work.share)
            if (unit := work.scattered) is None:
                continue
            scattering = self._queue_ring_pass(await self._cast_gradient(unit, step), f"scatter {step}.{i}")
            if self._channels and i >= last_backward:  # only the last micro-batch leaves the group
                channel = self._channels[unit]
                await channel.begin(
                    self._units[unit].select_leaves(leaves), step, node.spawn(_wait_for_jobs(scattering, averaging))
                )
                averaging = channel.job
        await _wait_for_jobs(self._last_queued)
        for channel in reversed(self._channels):
            await channel.end()
        return loss, self.summed_shards

    async def summands(self, step: int) -> list[Array]:
        """Return the gradient of each unit, for `exchange`."""
        return [await self._cast_gradient(unit, step) for unit in range(len(self._units))]

    async def exchange(self, summands: Sequence[Array], tag: str) -> None:
        """Send the messages of a late update, which share the links with the next gradient's messages."""
        updated = [] if self._stage == 3 else self._params
        for i, vector in enumerate([*summands, *updated]):
            await self._ring_pass(vector, f"{tag}.{i}")

    async def _cast_gradient(self, unit: int, step: int) -> Array:
        """Return a unit's gradient in the dtype that the group uses for the sum."""
        if self._cast is None:
            return self._gradients[unit]
        payload, _ = await self._node.compute(
            self._cast.encode, self._gradients[unit], self._cast_state, self._node.rank, step
        )
        [vector] = jax.tree.leaves(payload)
        return vector

    def _start_gather(self, i: int, step: int) -> Job | None:
        if i == len(self._schedule) or (unit := self._schedule[i].gathered) is None:
            return None
        return self._queue_ring_pass(self._params[unit], f"gather {step}.{i}")

    def _queue_ring_pass(self, vector: Array, tag: str) -> Job:
        """Pass a vector once around the group's ring, after the collectives that were queued before."""

        async def run(before: Job | None) -> None:
            await _wait_for_jobs(before)
            await self._ring_pass(vector, tag)

        self._last_queued = self._node.spawn(run(self._last_queued))
        return self._last_queued

    async def _ring_pass(self, vector: Array, tag: str) -> None:
        if not self._shard.collectives:  # its ranks still wait for each other
            vector = self._barrier
        if ring := self._group.shortcut(CollectivePattern.RING_PASS, vector, tag, self._chunk):
            await ring


async def _wait_for_jobs(*jobs: Job | None) -> None:
    for job in jobs:
        if job is not None:
            await job.wait()


def _zero_vector(size: int, dtype: str) -> Array:
    return jnp.zeros(size, dtype)


def _as_type(shards: Params, dtype: str) -> Params:
    return jax.tree.map(lambda leaf: jnp.zeros(leaf.shape, dtype), shards)


@functools.cache
def _slice_kernel(name: str) -> Kernel:
    """Return `(share) -> (share,)`, which takes that share of the gradient's time."""
    return replace(placeholder_kernel(name), kind="gradient", rows=lambda _: 0, share=float, continues=True)


_ZERO_VECTOR: Final = Kernel("zeros", _zero_vector)
_AS_TYPE: Final = Kernel("zeros", _as_type)
_BEGIN_GRADIENT: Final = Kernel("gradients", lambda _ids: jnp.zeros(()), "gradient", len, share=lambda _ids: 0.0)
"""Draws the time of the whole gradient, of which each `_slice_kernel` takes a share."""
