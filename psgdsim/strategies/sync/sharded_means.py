"""The mean gradient of all groups that divide a model without values, for `all_reduce`."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Array, Params
from psgdsim.codecs.base import Codec
from psgdsim.codecs.shapes import returned
from psgdsim.core.node import Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.common.averaging import Reducer
from psgdsim.strategies.common.members import Members
from psgdsim.strategies.common.summable_payloads import Coder
from psgdsim.strategies.sync.means import MeanGradient
from psgdsim.strategies.sync.overlap import DoubleBuffer
from psgdsim.strategies.sync.sharded import ShardedGradient, Sharding


def sharded_mean(node: Node, task: Task, reducer: Reducer, sharding: Sharding, *, is_late: bool) -> MeanGradient:
    """Return the mean of all groups; if it `is_late`, they average one step's gradients during the next."""
    reducer = replace(reducer, chunk=reducer.chunk or math.inf)  # one message per ring is simulated much faster
    peers = sharding.peers(node, range(node.world_size))
    if not is_late:
        return _ByUnits(node, task, reducer, sharding, peers)
    of_group = _ByUnits(node, task, reducer, sharding, range(node.rank, node.rank + 1))
    return _Late(Members(node, peers), task, reducer, of_group)


def is_cast(codec: Codec) -> bool:
    """Return whether a codec has no state, and turns a vector into one of the same length that can be summed."""
    if not codec.is_summable:
        return False
    like: Any = jax.ShapeDtypeStruct
    vector = like((1021,), np.float32)
    try:
        found = returned(codec, vector)
    except CodecError:
        return False
    shapes = [leaf.shape for leaf in jax.tree.leaves(found.payload)]
    return shapes == [vector.shape] and not jax.tree.leaves(found.state)


class _ByUnits(MeanGradient):
    """The mean gradient of the groups of some `peers`, which is complete when the step ends.

    Attributes:
        rows: the weight of each of the run's groups, as in a `Contribution`.
    """

    def __init__(self, node: Node, task: Task, reducer: Reducer, sharding: Sharding, peers: range) -> None:
        super().__init__(node, task)
        self._sharding = sharding
        self._blocks = task.blocks(node.world_size)
        self.rows: Sequence[int] = [1] * len(sharding.peers(node, range(node.world_size)))

        def coder(between: Node) -> Coder:
            return reducer.coder(between, task, task.uplink, self.rows)

        # A group that has lost all others keeps its type of sums.
        has_all_workers = sum(self._blocks.rows) == task.global_rows
        is_one_group = has_all_workers and len(self.rows) == 1 < node.world_size
        casts = is_one_group and not task.codec.is_identity
        self._gradient = ShardedGradient(node, task, sharding, peers, coder, casts=casts)

    async def init(self) -> TrainState:
        return await self._sharding.init(self._node, self._task, 0, None)

    async def start(self, params: Params) -> None:
        await self._gradient.start(params)

    async def __call__(self, params: Params, step: int) -> tuple[Array, Params]:
        return await self._gradient(params, self._blocks.ids(step, self._node.rank), step)


class _Late(DoubleBuffer):
    """A double buffer among the ranks with the same shard, to which each contributes the mean of its group."""

    def __init__(self, peers: Node, task: Task, reducer: Reducer, of_group: _ByUnits) -> None:
        super().__init__(peers, task, reducer, of_group)
        self._of_group = of_group

    async def init(self) -> TrainState:
        return await self._of_group.init()

    async def start(self, params: Params) -> None:
        await self._of_group.start(params)
        await super().start(params)
