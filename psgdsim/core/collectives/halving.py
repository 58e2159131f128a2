"""Collectives by recursive doubling and halving, which need few communication rounds.

The algorithms work on 2^k ranks. With N = 2^k + e ranks, the first 2e ranks are folded into pairs, and one rank
of each pair sends its vector to the partner beforehand and receives the result afterwards. This adds 2 (alpha + m/B) to
the time and 2 e m to the total bytes (Rabenseifner, "Optimization of Collective Reduction Operations", ICCS 2004).
Folding takes longer if messages share links, because unpaired ranks already send to ranks that are still receiving from
a partner.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from psgdsim.base.types import Array, Payload
from psgdsim.core.collectives.base import ADD, JOIN, SPLIT, CollectiveGroup, Ranks, chunk_offsets
from psgdsim.core.collectives.decorators import pytree_collective, unsplit_pytree_collective, vector_collective
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.core.node import Node


@unsplit_pytree_collective
async def recursive_doubling_all_reduce(node: Node, vector: Array, *, tag: str, ranks: Ranks | None = None) -> Any:
    """Sum a vector over all ranks by exchanging it whole with lg N partners; every rank ends with the same bits.

    Time lg N (alpha + m/B), m lg N bytes sent per rank, N m lg N in total, for N = 2^k; other N add the cost of
    folding. This all-reduce has the fewest rounds and is best for short vectors.
    Source: Thakur, Rabenseifner and Gropp, "Optimization of Collective Communication Operations in MPICH", IJHPCA
    19(1), 2005.

    Args:
        node: this rank.
        vector: a value of shape `(d,)`, or a tree of values of any shapes.
        tag: names the operation and the step.
        ranks: the participating ranks; all workers by default.

    Returns:
        The sum, with the shapes of `vector`.
    """
    group = CollectiveGroup(node, ranks)
    if shortcut := group.shortcut(CollectivePattern.RECURSIVE_DOUBLING_ALL_REDUCE, vector, tag):
        return await shortcut
    core = _PowerOfTwoCore(group)
    vector = await core.fold(vector, tag)
    if not core.is_folded:
        for distance in core.distances():
            received = await core.exchange(distance, vector, f"{tag} rd{distance}")
            vector = await node.compute(ADD, vector, received)
    return await core.unfold(vector, vector, tag)


@pytree_collective
async def halving_doubling_all_reduce(node: Node, vector: Array, *, tag: str, ranks: Ranks | None = None) -> Any:
    """Sum a vector over all ranks by recursive halving, then doubling; every rank ends with the same bits.

    Time 2 lg N alpha + 2(N-1)/N m/B, 2(N-1)/N m bytes sent per rank, 2(N-1) m in total, for N = 2^k and any vector
    length; other N add the cost of folding. The algorithm sends as few bytes as a ring, in fewer rounds.
    Source: Rabenseifner, "Optimization of Collective Reduction Operations", ICCS 2004.

    Args:
        node: this rank.
        vector: a value of shape `(d,)`, or a tree of values of any shapes.
        tag: names the operation and the step.
        ranks: the participating ranks; all workers by default.

    Returns:
        The sum, with the shapes of `vector`.
    """
    group = CollectiveGroup(node, ranks)
    if shortcut := group.shortcut(CollectivePattern.HALVING_DOUBLING_ALL_REDUCE, vector, tag):
        return await shortcut
    core = _PowerOfTwoCore(group)
    length = vector.shape[0]
    vector = await core.fold(vector, tag)
    if not core.is_folded:
        vector = await _recursive_halving(core, vector, chunk_offsets(length, core.size), tag)
        for distance in core.distances():
            received = await core.exchange(distance, vector, f"{tag} rd{distance}")
            parts = [received, vector] if core.index & distance else [vector, received]
            vector = await node.compute(JOIN, parts)
    return await core.unfold(vector, vector, tag)


@vector_collective
async def halving_reduce_scatter(node: Node, vector: Array, *, tag: str, ranks: Ranks | None = None) -> Any:
    """Sum a vector over all ranks by recursive halving and leave one part of the sum with each.

    Time lg N alpha + (N-1)/N m/B, (N-1)/N m bytes sent per rank, (N-1) m in total, for N = 2^k and any vector length;
    other N add the cost of folding, except that a folded rank receives only its own part.
    Source: Thakur, Rabenseifner and Gropp, IJHPCA 19(1), 2005.

    Args:
        node: this rank.
        vector: a value of shape `(d,)`.
        tag: names the operation and the step.
        ranks: the participating ranks; all workers by default.

    Returns:
        Chunk j of the sum, where j is this rank's index in `ranks`; the chunk begins at element `j * d // N`.
    """
    group = CollectiveGroup(node, ranks)
    core = _PowerOfTwoCore(group)
    ends = chunk_offsets(vector.shape[0], group.size)
    vector = await core.fold(vector, tag)
    chunk, partner_result = vector, None
    if not core.is_folded:
        chunk = await _recursive_halving(core, vector, core.bounds(ends), tag)
    if core.has_partner:
        partner_result, chunk = await node.compute(SPLIT, chunk, ends[group.place] - ends[group.place - 1])
    return await core.unfold(chunk, partner_result, tag)


class _PowerOfTwoCore:
    """The largest core of 2^k ranks in a group, which runs the algorithm; the other ranks are folded in.

    Attributes:
        node: this rank.
        size: the number of ranks in the core.
        is_folded: whether this rank sends its vector to the next rank and waits for the result.
        has_partner: whether a folded rank sends its vector to this rank.
        index: this rank's index in the core; for a folded rank, the partner's index.
    """

    def __init__(self, group: CollectiveGroup) -> None:
        self.node = group.node
        self._group = group
        self.size = 1 << (group.size.bit_length() - 1)
        self._num_folded = group.size - self.size
        is_paired = group.place < 2 * self._num_folded
        self.is_folded = is_paired and group.place % 2 == 0
        self.has_partner = is_paired and not self.is_folded
        self.index = group.place // 2 if is_paired else group.place - self._num_folded

    def distances(self) -> list[int]:
        """Return 1, 2, 4, ... below the size."""
        return [1 << k for k in range(self.size.bit_length() - 1)]

    def bounds(self, ends: Sequence[int]) -> list[int]:
        """Convert the group's chunk offsets to the core's, so that a core rank also holds its partner's chunk."""
        return [ends[min(2 * index, index + self._num_folded)] for index in range(self.size + 1)]

    async def exchange(self, distance: int, payload: Payload, tag: str) -> Any:
        """Exchange payloads with the rank of the core whose index differs in one bit."""
        index = self.index ^ distance
        place = 2 * index + 1 if index < self._num_folded else index + self._num_folded
        return await self._group.exchange(place, payload, place, tag)

    async def fold(self, vector: Array, tag: str) -> Any:
        """Fold the paired ranks; return the vector with which this rank continues."""
        if self.is_folded:
            await self._group.send(self._group.place + 1, vector, f"{tag} in")
        elif self.has_partner:
            received = await self._group.recv(self._group.place - 1, f"{tag} in")
            vector = await self.node.compute(ADD, received, vector)
        return vector

    async def unfold(self, result: Any, partner_result: Any, tag: str) -> Any:
        """Unfold: send `partner_result` to the partner, and return this rank's result."""
        if self.is_folded:
            return await self._group.recv(self._group.place + 1, f"{tag} out")
        if self.has_partner:
            await self._group.send(self._group.place - 1, partner_result, f"{tag} out")
        return result


async def _recursive_halving(core: _PowerOfTwoCore, vector: Array, bounds: Sequence[int], tag: str) -> Any:
    """Sum by recursive halving; the rank with index i in the core ends with elements `[bounds[i]:bounds[i + 1]]`."""
    low = 0
    for distance in reversed(core.distances()):
        halves = await core.node.compute(SPLIT, vector, bounds[low + distance] - bounds[low])
        is_upper = bool(core.index & distance)
        received = await core.exchange(distance, halves[not is_upper], f"{tag} rh{distance}")
        vector = await core.node.compute(ADD, halves[is_upper], received)
        if is_upper:
            low += distance
    return vector
