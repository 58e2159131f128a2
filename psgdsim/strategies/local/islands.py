"""Sharded islands: each worker of a strategy is a group of ranks that divide the worker's model.

The strategy's program runs unchanged among the ranks that hold the same shard, and each gradient is
the mean over an island. A model with values stays whole, so all ranks of an island compute the same.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, cast

from psgdsim.base.types import Array, Params
from psgdsim.codecs.base import Codec
from psgdsim.codecs.identity import identity
from psgdsim.core.collectives import RingInChunks
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.capabilities import Shard
from psgdsim.strategies.common.coders import MeanCoder, SummingCoder, background_runner, coded_mean
from psgdsim.strategies.common.subgroup import SubgroupNode
from psgdsim.strategies.symmetric import inherit_symmetry
from psgdsim.strategies.sync.sharded import ShardedGradient, ShardingConfig

_IDENTITY: Final = identity()


def with_islands(strategy: Strategy, shard: Shard | None, chunk: float | None = None, replicas: int = 1) -> Strategy:
    """Return a strategy whose workers are islands of `shard.group` ranks, or of `replicas` if that is more than 1.

    Raises:
        ValueError: the sizes do not fit.
    """
    if shard is None:
        return strategy
    if shard.group is None and replicas == 1:
        raise ValueError("shard.group: required: how many neighbouring ranks are one worker")
    group = shard.group or replicas
    if replicas > 1 and replicas % group:
        raise ValueError(f"shard.group: expected a divisor of replicas ({replicas}); got {group}")
    sharding = ShardingConfig(shard.model_copy(update={"group": group}), chunk)

    async def worker(node: Node, task: Task) -> None:
        island = _IslandNode(node, task, sharding, max(group, replicas))
        await strategy.worker(island, cast(Task, _IslandTask(task, node, group)))

    def check(world_size: int, codec: Codec) -> None:
        if world_size % replicas:
            raise ValueError(f"replicas: expected a divisor of world_size ({world_size}); got {replicas}")
        strategy.check(sharding.check(world_size), codec)

    return replace(
        strategy,
        worker=inherit_symmetry(strategy.worker, worker),
        check=check,
        choose=lambda world_size, codec: strategy.choose(world_size // group, codec),
        models=replace(strategy.models, shard=sharding.shard),
        updates=replace(strategy.updates, island=group),
        needs=replace(strategy.needs, plain_ring=True),
    )


class _IslandNode(SubgroupNode):
    """A node whose world is the ranks with the same shard; gradients come from an island of `size` ranks."""

    def __init__(self, node: Node, task: Task, sharding: ShardingConfig, size: int) -> None:
        super().__init__(node, sharding.peers(node, range(node.world_size)))
        self.fuses_steps = False
        self._task, self._sharding, self._steps = task, sharding, itertools.count(task.first_step)
        first = node.rank - node.rank % size
        self._island_ranks = range(first, min(first + size, node.world_size))  # a returning rank warms up alone
        self._sharded: ShardedGradient | None = None

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        if kernel is self._task.init:
            return await self.as_one(self._init(*arguments))
        if kernel is self._task.gradients:
            return await self.as_one(self._compute_gradients(*arguments))
        return await super().compute(kernel, *arguments)

    async def _init(self, *arguments: Any) -> Any:
        node, task = self._node.unpaired, self._task
        state = await self._sharding.init(node, task, *arguments)
        if not self._sharding.divides_model(task):
            self._coder = self._identity_coder(SubgroupNode(node, self._island_ranks), self._island_ranks)
            await self._coder.start(state.params)
        else:
            peers = self._sharding.peers(node, self._island_ranks)
            self._sharded = ShardedGradient(
                node, task, self._sharding, peers, lambda peer_node: self._identity_coder(peer_node, peers)
            )
            await self._sharded.start(state.params)
        return state

    def _identity_coder(self, members: Node, ranks: range) -> MeanCoder:
        task, weights = self._task, self._task.blocks(self._node.world_size).weights
        ring = RingInChunks(self._sharding.chunk or math.inf)
        return SummingCoder(members, task, task.coding(_IDENTITY, "island"), [weights[rank] for rank in ranks], ring)

    async def _compute_gradients(
        self, models: list[Params], blocks: list[Array], *draws: Any
    ) -> tuple[list[Any], list[Any]]:
        node, step = self._node.unpaired, next(self._steps)
        if self._sharded is not None:
            loss, gradient = await self._sharded(blocks[0], step)
            return [loss], [gradient]
        losses, [gradient] = await node.compute(self._task.gradients, models, blocks, *draws)
        run = background_runner(SubgroupNode(node, self._island_ranks))
        return losses, [await coded_mean(self._coder, gradient, step, f"island {step}", run)]


class _IslandTask:
    """A `Task` with one block of samples for each group, of which a rank computes its own part."""

    def __init__(self, task: Task, node: Node, group: int) -> None:
        self._task, self._order, self._rank = task, task.blocks(node.world_size), node.rank
        order = self._order
        self._rows, self.weights = _sums_by_group(order.rows, group), _sums_by_group(order.weights, group)
        self.step_factors = order.step_factors and [
            total / group for total in _sums_by_group(order.step_factors, group)
        ]

    def __getattr__(self, name: str) -> Any:
        return getattr(self._task, name)

    def rows(self, _num_blocks: int) -> list[int]:
        return self._rows

    def blocks(self, _num_blocks: int) -> _IslandTask:
        return self

    def ids(self, step: int, _block: int) -> Any:
        return self._order.ids(step, self._rank)


def _sums_by_group(values: Sequence[Any], group: int) -> list[Any]:
    return [sum(values[first : first + group]) for first in range(0, len(values), group)]
