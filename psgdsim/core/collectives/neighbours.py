"""The exchange of gossip: each rank sends one payload to its neighbours, and takes a weighted sum of theirs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from psgdsim.base.types import Payload, PyTree
from psgdsim.core.node import Kernel, Message, Node


@dataclass(frozen=True, eq=False)
class GossipGraph:
    """Who sends to whom, and how much each sender counts.

    Args:
        weights: for each rank, the weights of the rank itself and of its senders, in the order of their sum.
    """

    weights: Sequence[Mapping[int, float]]

    @cached_property
    def sources(self) -> list[list[int]]:
        """The senders of each rank."""
        return [[src for src in row if src != rank] for rank, row in enumerate(self.weights)]

    @cached_property
    def own_weights(self) -> list[float]:
        """The weight that each rank gives itself."""
        return [row[rank] for rank, row in enumerate(self.weights)]

    @cached_property
    def receivers(self) -> list[list[int]]:
        """The receivers of each rank, ascending."""
        receivers: list[list[int]] = [[] for _ in self.weights]
        for rank, sources in enumerate(self.sources):
            for src in sources:
                receivers[src].append(rank)
        return receivers


class GossipNeighbourhood:
    """A rank's part of a graph.

    A program may use `own` and `sources` only as keys, and what it keeps for a source may depend only on the source's
    payloads. A driver may then decode each payload once, for all receivers.
    """

    def __init__(self, node: Node, graph: GossipGraph) -> None:
        self._node = node
        self._graph = graph

    @staticmethod
    def of(node: Node, graph: GossipGraph) -> GossipNeighbourhood:
        """Return the neighbourhood of a node."""
        return node.neighbours(graph) or GossipNeighbourhood(node, graph)

    @property
    def own(self) -> Any:
        """The key of this rank."""
        return self._node.rank

    @property
    def sources(self) -> Sequence[Any]:
        """The keys of the senders."""
        return self._graph.sources[self.own]

    async def send(self, payload: Payload, tag: str) -> None:
        """Send a payload to the receivers."""
        await self._node.multicast(self._graph.receivers[self.own], payload, tag=tag)

    async def receive(self, tag: str) -> list[Message]:
        """Return a message of each source."""
        return await self._node.gather(*(self._node.recv(src, tag=tag) for src in self.sources))

    async def exchange(self, payload: Payload, tag: str) -> list[Message]:
        """Send and receive at the same time."""
        receives = [self._node.recv(src, tag=tag) for src in self.sources]
        _, *messages = await self._node.gather(self.send(payload, tag), *receives)
        return messages

    async def mix(self, weighted_sum: Kernel, trees: Mapping[Any, PyTree]) -> PyTree:
        """Return the weighted sum of this rank's tree and those of the sources."""
        row = self._graph.weights[self.own]
        return await self._node.compute(weighted_sum, list(row.values()), [trees[rank] for rank in row])

    async def mix_differences(
        self, weighted_sum: Kernel, difference: Kernel, trees: Mapping[Any, PyTree], origin: PyTree
    ) -> PyTree:
        """Like `mix`, but subtract `origin` from each source's tree first."""
        gaps = {src: await self._node.compute(difference, trees[src], origin) for src in self.sources}
        return await self.mix(weighted_sum, {**trees, **gaps})
