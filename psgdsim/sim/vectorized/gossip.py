"""The gossip of all workers, as the product of a sparse matrix with their stacked models."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np

from psgdsim.base.arrays.per_rank import PerRank
from psgdsim.base.arrays.trees import sum_dtype
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, Payload, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.collectives.neighbours import GossipGraph, GossipNeighbourhood
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.core.node import Kernel, Message, Node, snapshot
from psgdsim.sim.collectives.results import STACKED_KERNELS

# ruff: noqa: D102, ARG002 - `GossipNeighbourhood` documents the methods

NUM_UNROLLED: Final = 8
"""The number of neighbours that are added in one pass over a model."""


def _mix_row(own_weight: Array, own: PyTree, weights: Array, sources: Array, stacks: PyTree, origin: PyTree) -> PyTree:
    """Return one row of the product; `stacks` has the trees of all senders."""

    def mix_leaf(leaf: Array, stack: Array, base: Array = 0) -> Array:
        def add(slot: Array, total: Array) -> Array:
            return total + weights[slot] * (stack[sources[slot]] - base)

        total = jax.lax.fori_loop(0, len(sources), add, own_weight * leaf, unroll=NUM_UNROLLED)
        return total.astype(sum_dtype(leaf.dtype))

    return jax.tree.map(mix_leaf, own, stacks, *([] if origin is None else [origin]))


_MIX: Final = Kernel("mix", lazy_jit(_mix_row))


class VectorizedNeighbourhood(GossipNeighbourhood):
    """The neighbourhoods of all workers. One source stands for all: row j of its values belongs to sender j."""

    def __init__(self, node: Node, graph: GossipGraph) -> None:
        super().__init__(node, graph)
        self._sent: dict[str, Payload] = {}
        # A rank with fewer senders than others has itself in the remaining slots, with a weight of 0.
        width = max(map(len, graph.sources))
        self._sources = np.indices((node.world_size, width), np.int32)[0]
        self._weights = np.zeros(self._sources.shape, np.float32)
        for rank, sources in enumerate(graph.sources):
            self._sources[rank, : len(sources)] = sources
            self._weights[rank, : len(sources)] = [graph.weights[rank][src] for src in sources]
        self._own_weights = np.array(graph.own_weights, np.float32)

    @property
    def own(self) -> Any:
        return -1

    @property
    def sources(self) -> Sequence[Any]:
        return [id(self._graph)]  # the senders in another graph have other decoders

    async def send(self, payload: Payload, tag: str) -> None:
        self._sent[tag] = snapshot(payload)

    async def receive(self, tag: str) -> list[Message]:
        return [Message(self.sources[0], tag, self._sent.pop(tag))]

    async def exchange(self, payload: Payload, tag: str) -> list[Message]:
        return [Message(self.sources[0], tag, payload)]

    async def mix(self, weighted_sum: Kernel, trees: Mapping[Any, PyTree]) -> PyTree:
        return await self._multiply(trees, None)

    async def mix_differences(
        self, weighted_sum: Kernel, difference: Kernel, trees: Mapping[Any, PyTree], origin: PyTree
    ) -> PyTree:
        return await self._multiply(trees, origin)

    async def _multiply(self, trees: Mapping[Any, PyTree], origin: PyTree) -> PyTree:
        stacks = await self._node.compute(STACKED_KERNELS[CollectivePattern.GATHER_STACKED], trees[self.sources[0]])
        arrays: list[Array] = [self._own_weights, self._weights, self._sources]
        own_weights, weights, sources = map(PerRank, arrays)
        return await self._node.compute(_MIX, own_weights, trees[self.own], weights, sources, stacks, origin)
