"""Collectives along trees, and the barrier.

In a binomial tree over N places, a place's parent is found by clearing its lowest set bit. The ranks are rotated so
that the root is place 0.
"""

from __future__ import annotations

from typing import Any

from psgdsim.base.types import Array, Payload
from psgdsim.core.collectives.base import ADD, CUT, JOIN, CollectiveGroup, Ranks
from psgdsim.core.collectives.decorators import cutting_collective, payload_collective, unsplit_pytree_collective
from psgdsim.core.collectives.ring import ring_all_gather
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.core.node import Node


@unsplit_pytree_collective
async def reduce(node: Node, vector: Array, *, tag: str, root: int | None = None, ranks: Ranks | None = None) -> Any:
    """Sum a vector over all ranks at the root, along a binomial tree.

    Time lg N (alpha + m/B) for N = 2^k, at most that of the next 2^k for other N; m bytes sent per rank but the root,
    (N-1) m in total.
    Source: Thakur, Rabenseifner and Gropp, IJHPCA 19(1), 2005.

    Args:
        node: this rank.
        vector: a value of shape `(d,)`, or a tree of values of any shapes.
        tag: names the operation and the step.
        root: the rank that gets the sum; the first of `ranks` by default.
        ranks: the participating ranks; all workers by default.

    Returns:
        The sum, with the shapes of `vector`, at the root; None elsewhere.
    """
    group = _rotate_to_root(CollectiveGroup(node, ranks), root)
    distance = 1
    while distance < group.size:
        if group.place & distance:
            await group.send(group.place - distance, vector, f"{tag} up")
            return None
        if group.place + distance < group.size:
            received = await group.recv(group.place + distance, f"{tag} up")
            vector = await node.compute(ADD, vector, received)
        distance *= 2
    return vector


@payload_collective
async def broadcast(
    node: Node, payload: Payload, *, tag: str, root: int | None = None, ranks: Ranks | None = None
) -> Any:
    """Send the root's payload to all ranks, along a binomial tree.

    Time ceil(lg N) (alpha + m/B), (N-1) m bytes in total, for any N.
    Source: Thakur, Rabenseifner and Gropp, IJHPCA 19(1), 2005.

    Args:
        node: this rank.
        payload: the root's payload; ignored on other ranks.
        tag: names the operation and the step.
        root: the sending rank; the first of `ranks` by default.
        ranks: the participating ranks; all workers by default.

    Returns:
        The root's payload.
    """
    group = _rotate_to_root(CollectiveGroup(node, ranks), root)
    if shortcut := group.shortcut(CollectivePattern.BROADCAST, payload, tag):
        return await shortcut
    if group.place:
        payload = await group.recv(group.place & (group.place - 1), f"{tag} down")
    for child in _children(group):
        await group.send(child, payload, f"{tag} down")
    return payload


@cutting_collective
async def scatter_broadcast(
    node: Node, vector: Array, *, tag: str, root: int | None = None, ranks: Ranks | None = None
) -> Any:
    """Send the root's vector to all ranks: scatter it along a binomial tree, then gather around a ring.

    Time (lg N + N-1) alpha + 2(N-1)/N m/B, (N-1) m + m/2 lg N bytes in total, for N = 2^k. Suits long vectors,
    which `broadcast` would send whole lg N times.
    Source: Thakur, Rabenseifner and Gropp, IJHPCA 19(1), 2005.

    Args:
        node: this rank.
        vector: a value of shape `(d,)` at the root; ignored elsewhere.
        tag: names the operation and the step.
        root: the sending rank; the first of `ranks` by default.
        ranks: the participating ranks; all workers by default.

    Returns:
        The root's vector.
    """
    group = _rotate_to_root(CollectiveGroup(node, ranks), root)
    if group.place:
        chunks = await group.recv(group.place & (group.place - 1), f"{tag} sc")
    else:
        chunks = await node.compute(CUT, vector, group.size)
    for child in _children(group):
        keep = child - group.place
        await group.send(child, chunks[keep:], f"{tag} sc")
        chunks = chunks[:keep]
    parts = await ring_all_gather(node, chunks[0], tag=tag, ranks=group.ranks)
    return await node.compute(JOIN, parts)


@unsplit_pytree_collective
async def tree_all_reduce(node: Node, vector: Array, *, tag: str, ranks: Ranks | None = None) -> Any:
    """Sum a vector over all ranks by a reduce and a broadcast along a binomial tree; all end with the same bits.

    Time 2 lg N (alpha + m/B) for N = 2^k, at most that of the next 2^k for other N; 2(N-1) m bytes in total.
    Source: Thakur, Rabenseifner and Gropp, IJHPCA 19(1), 2005.

    Args:
        node: this rank.
        vector: a value of shape `(d,)`, or a tree of values of any shapes.
        tag: names the operation and the step.
        ranks: the participating ranks; all workers by default.

    Returns:
        The sum, with the shapes of `vector`.
    """
    if shortcut := CollectiveGroup(node, ranks).shortcut(CollectivePattern.TREE_ALL_REDUCE, vector, tag):
        return await shortcut
    total = await reduce(node, vector, tag=tag, ranks=ranks)
    return await broadcast(node, total, tag=tag, ranks=ranks)


@payload_collective
async def barrier(node: Node, *, tag: str, ranks: Ranks | None = None) -> None:
    """Wait until all ranks have reached the barrier.

    Time ceil(lg N) alpha, plus the time to send ceil(lg N) empty frames per rank.
    Source: Hensgen, Finkel and Manber, "Two Algorithms for Barrier Synchronization", Int. J. Parallel Programming
    17(1), 1988 (dissemination).

    Args:
        node: this rank.
        tag: names the operation and the step.
        ranks: the participating ranks; all workers by default.
    """
    group = CollectiveGroup(node, ranks)
    distance = 1
    while distance < group.size:
        dst, src = (group.place + distance) % group.size, (group.place - distance) % group.size
        await group.exchange(dst, None, src, f"{tag} b{distance}")
        distance *= 2


def _rotate_to_root(group: CollectiveGroup, root: int | None) -> CollectiveGroup:
    """Return the same group, rotated so that the root comes first."""
    first = group.place_of(root)
    if not first:
        return group
    return CollectiveGroup(group.node, (*group.ranks[first:], *group.ranks[:first]))


def _children(group: CollectiveGroup) -> list[int]:
    """Return the children of this rank's place in a binomial tree, the largest subtree first."""
    lowest = group.place & -group.place or 1 << (group.size - 1).bit_length()
    distances = (1 << k for k in reversed(range(lowest.bit_length() - 1)))
    return [group.place + distance for distance in distances if group.place + distance < group.size]
