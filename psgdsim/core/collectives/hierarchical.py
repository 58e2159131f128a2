"""Two-level all-reduce: within groups of nearby ranks, and between the groups."""

from __future__ import annotations

from typing import Any

from psgdsim.base.errors import ProgramError
from psgdsim.base.types import Array
from psgdsim.core.collectives.base import JOIN, CollectiveGroup, Ranks
from psgdsim.core.collectives.decorators import pytree_collective
from psgdsim.core.collectives.ring import ring_all_gather, ring_all_reduce, ring_reduce_scatter
from psgdsim.core.collectives.tree import broadcast, reduce
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.core.node import Node


@pytree_collective
async def hierarchical_all_reduce(
    node: Node, vector: Array, *, tag: str, group_size: int, ranks: Ranks | None = None
) -> Any:
    """Sum a vector within groups, then across groups, all parts in parallel; every rank ends with the same bits.

    Three ring collectives run in turn: a reduce-scatter in each group of q neighbours; an all-reduce of each part among
    the G ranks that hold the part, one per group; an all-gather in each group. Time 2(q-1)(alpha1 + m/(q B1)) +
    2(G-1)(alpha2 + m/(qG B2)), with index 1 within groups and 2 between groups; in total 2G(q-1) m bytes within groups
    and 2(G-1) m between them.
    Source: Mikami et al., "Massively Distributed SGD: ImageNet/ResNet-50 Training in a Flash", arXiv 1811.05233
    (2D-torus all-reduce).

    Args:
        node: this rank.
        vector: a value of shape `(d,)`, or a tree of values of any shapes.
        tag: names the operation and the step.
        group_size: ranks per group, q; divides the number of ranks.
        ranks: the participating ranks, group by group; all workers by default.

    Returns:
        The sum, with the shapes of `vector`.

    Raises:
        ProgramError: the number of ranks is not a multiple of `group_size`.
    """
    group = CollectiveGroup(node, ranks)
    if group.size % group_size:
        raise ProgramError(
            f"rank {node.rank}: group_size: expected a divisor of the number of ranks, {group.size}; got {group_size}"
        )
    first, lane = group.place - group.place % group_size, group.place % group_size
    local_ranks, cross_ranks = group.ranks[first : first + group_size], group.ranks[lane::group_size]
    part = await ring_reduce_scatter(node, vector, tag=f"{tag} in", ranks=local_ranks)
    part = await ring_all_reduce(node, part, tag=f"{tag} x", ranks=cross_ranks)
    parts = await ring_all_gather(node, part, tag=f"{tag} in", ranks=local_ranks)
    return await node.compute(JOIN, parts)


@pytree_collective
async def leader_all_reduce(node: Node, vector: Array, *, tag: str, group_size: int, ranks: Ranks | None = None) -> Any:
    """Reduce to each group's first rank, all-reduce among these leaders, then broadcast; all end with the same bits.

    Groups of q neighbours (the last may be smaller) use binomial trees, and the leaders use a ring. Time 2 lg q (alpha1
    + m/B1) + 2(G-1)(alpha2 + m/(G B2)) for q = 2^k and G groups, with index 1 within groups and 2 between them; in
    total 2(N-G) m bytes within groups and 2(G-1) m between groups.
    Source: Jia et al., "Highly Scalable Deep Learning Training System with Mixed-Precision: Training ImageNet in Four
    Minutes", arXiv 1807.11205 (hierarchical all-reduce).

    Args:
        node: this rank.
        vector: a value of shape `(d,)`, or a tree of values of any shapes.
        tag: names the operation and the step.
        group_size: ranks per group, q.
        ranks: the participating ranks, group by group; all workers by default.

    Returns:
        The sum, with the shapes of `vector`.
    """
    group = CollectiveGroup(node, ranks)
    if group_size > 1 and (
        shortcut := group.shortcut(CollectivePattern.LEADER_ALL_REDUCE, vector, tag, group_size=group_size)
    ):
        return await shortcut
    first = group.place - group.place % group_size
    local_ranks, leaders = group.ranks[first : first + group_size], group.ranks[::group_size]
    total = await reduce(node, vector, tag=f"{tag} in", ranks=local_ranks)
    if group.place == first:
        total = await ring_all_reduce(node, total, tag=f"{tag} x", ranks=leaders)
    return await broadcast(node, total, tag=f"{tag} in", ranks=local_ranks)
