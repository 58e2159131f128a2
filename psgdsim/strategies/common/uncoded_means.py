"""Sample-weighted means that bypass the scenario's codec, such as for parameters and optimizer moments."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from psgdsim.base.types import PyTree
from psgdsim.codecs.base import Codec
from psgdsim.core import collectives
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.averaging import Reducer
from psgdsim.strategies.common.coders import tag_vectors

RING_REDUCER: Final = Reducer("ring")


async def group_mean(node: Node, task: Task, tree: PyTree, ranks: Sequence[int], *, tag: str) -> Any:
    """Return the mean of a pytree over a group that includes this worker. A group of n sends 2 (n-1) m bytes."""
    # A pair exchanges directly: the same bytes as a ring, with one latency instead of two.
    all_reduce = collectives.recursive_doubling_all_reduce if len(ranks) == 2 else collectives.ring_all_reduce
    vectors = await _weighted_vectors(node, task, tree, ranks)
    sums = [await all_reduce(node, vector, tag=name, ranks=ranks) for vector, name in tag_vectors(vectors, tag)]
    return await node.compute(collectives.FROM_VECTORS, sums, tree)


async def world_mean(node: Node, task: Task, tree: PyTree, reducer: Reducer, *, tag: str) -> Any:
    """Return the mean of a pytree over all workers. The algorithm `broadcast` falls back to a ring."""
    all_reduce = collectives.ring_all_reduce if reducer.algorithm == "broadcast" else reducer.sum_collective
    vectors = await _weighted_vectors(node, task, tree, range(node.world_size))
    sums = [await node.collective(all_reduce, vector, tag=name) for vector, name in tag_vectors(vectors, tag)]
    return await node.compute(collectives.FROM_VECTORS, sums, tree)


async def _weighted_vectors(node: Node, task: Task, tree: PyTree, ranks: Sequence[int]) -> Any:
    weights = task.blocks(node.world_size).weights
    share = weights[node.rank] / sum(weights[rank] for rank in ranks)
    weighted = await node.compute(task.weighted_sum, [share], [tree])
    return await node.compute(collectives.TO_SUM, weighted)


def require_identity_codec(reason: str) -> Callable[[int, Codec], None]:
    """Return the `check` of a strategy that has no use for a codec."""

    def check(_world_size: int, codec: Codec) -> None:
        if not codec.is_identity:
            raise ValueError(f"codec: expected identity, because {reason}")

    return check
