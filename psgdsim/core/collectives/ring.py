"""Ring collectives: each rank sends only to its successor, so all links of a switch are loaded equally."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from psgdsim.base.types import Array, Payload
from psgdsim.core.collectives.base import ADD, CUT, JOIN, CollectiveGroup, Ranks
from psgdsim.core.collectives.decorators import payload_collective, pytree_collective, vector_collective
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.core.node import Node


@pytree_collective
async def ring_all_reduce(node: Node, vector: Array, *, tag: str, ranks: Ranks | None = None) -> Any:
    """Sum a vector over all ranks around a ring; every rank ends with the same bits.

    Time 2(N-1) alpha + 2(N-1)/N m/B; 2(N-1)/N m bytes sent per rank, 2(N-1) m in total, for any length of vector.
    Source: Patarasuk and Yuan, "Bandwidth Optimal All-reduce Algorithms", JPDC 69(2), 2009.

    Args:
        node: this rank.
        vector: a value of shape `(d,)`, or a tree of values of any shapes.
        tag: names the operation and the step.
        ranks: the participating ranks, in the order of the ring; all workers by default.

    Returns:
        The sum, with the shapes of `vector`.
    """
    group = CollectiveGroup(node, ranks)
    if group.size == 1:
        return vector
    if shortcut := group.shortcut(CollectivePattern.RING_ALL_REDUCE, vector, tag):
        return await shortcut
    chunks = await node.compute(CUT, vector, group.size)
    await _reduce_scatter_chunks(group, chunks, group.place, f"{tag} rs")
    await _all_gather_chunks(group, chunks, group.place + 1, f"{tag} ag")
    return await node.compute(JOIN, chunks)


@dataclass(frozen=True)
class RingInChunks:
    """A ring all-reduce that forwards each part chunk by chunk, as the chunks arrive.

    The sums and bytes are the same as with `ring_all_reduce`. A simulation models the pipelined time, 2(N-1)/N m/B +
    alpha, which holds if a part takes longer than the latency alpha plus one chunk. Real mode sends whole parts.

    Args:
        nbytes: the chunk size, summed over all channels [byte].
    """

    nbytes: float

    async def __call__(self, node: Node, vector: Array, *, tag: str) -> Any:
        """Sum a vector or a tree over all ranks."""
        return await _sum_in_chunks(node, vector, tag=tag, nbytes=self.nbytes)


@pytree_collective
async def _sum_in_chunks(node: Node, vector: Array, *, tag: str, nbytes: float) -> Any:
    async def total(node: Node) -> Any:
        shortcut = CollectiveGroup(node).shortcut(CollectivePattern.RING_ALL_REDUCE, vector, tag, nbytes)
        return await (shortcut or ring_all_reduce(node, vector, tag=tag))

    return await node.as_one(total(node.unpaired))


@vector_collective
async def ring_reduce_scatter(node: Node, vector: Array, *, tag: str, ranks: Ranks | None = None) -> Any:
    """Sum a vector over all ranks around a ring and leave one part of the sum with each.

    Time (N-1) alpha + (N-1)/N m/B; (N-1)/N m bytes sent per rank, (N-1) m in total, for any length of vector.
    Source: Thakur, Rabenseifner and Gropp, IJHPCA 19(1), 2005.

    Args:
        node: this rank.
        vector: a value of shape `(d,)`.
        tag: names the operation and the step.
        ranks: the participating ranks, in the order of the ring; all workers by default.

    Returns:
        Chunk j of the sum, where j is this rank's index in `ranks`; the chunk begins at element `j * d // N`.
    """
    group = CollectiveGroup(node, ranks)
    if shortcut := group.shortcut(CollectivePattern.RING_REDUCE_SCATTER, vector, tag):
        return await shortcut
    chunks = await node.compute(CUT, vector, group.size)
    await _reduce_scatter_chunks(group, chunks, group.place - 1, f"{tag} rs")
    return chunks[group.place]


@payload_collective
async def ring_all_gather(node: Node, payload: Payload, *, tag: str, ranks: Ranks | None = None) -> list[Any]:
    """Send each rank's payload to all ranks, around a ring.

    Time (N-1)(alpha + b/B) for payloads of b bytes; (N-1) b bytes sent per rank, N(N-1) b in total.
    Source: Thakur, Rabenseifner and Gropp, IJHPCA 19(1), 2005.

    Args:
        node: this rank.
        payload: this rank's payload.
        tag: names the operation and the step.
        ranks: the participating ranks, in the order of the ring; all workers by default.

    Returns:
        The payloads in the order of the ranks.
    """
    group = CollectiveGroup(node, ranks)
    if shortcut := group.shortcut(CollectivePattern.RING_ALL_GATHER, payload, tag):
        return list(await shortcut)
    payloads = [payload] * group.size
    await _all_gather_chunks(group, payloads, group.place, f"{tag} ag")
    return payloads


async def _reduce_scatter_chunks(group: CollectiveGroup, chunks: list[Any], first: int, tag: str) -> None:
    """Reduce-scatter in place: start by sending chunk `first`, and end with the sum of chunk `first + 1`."""
    for s in range(group.size - 1):
        received = await _pass_to_successor(group, chunks[(first - s) % group.size], f"{tag}{s}")
        index = (first - s - 1) % group.size
        chunks[index] = await group.node.compute(ADD, chunks[index], received)


async def _all_gather_chunks(group: CollectiveGroup, parts: list[Any], first: int, tag: str) -> None:
    """All-gather in place: start by sending this rank's part `first`, and end with all parts."""
    for s in range(group.size - 1):
        parts[(first - s - 1) % group.size] = await _pass_to_successor(
            group, parts[(first - s) % group.size], f"{tag}{s}"
        )


async def _pass_to_successor(group: CollectiveGroup, payload: Payload, tag: str) -> Any:
    """Send to the successor while receiving from the predecessor."""
    return await group.exchange((group.place + 1) % group.size, payload, (group.place - 1) % group.size, tag)
