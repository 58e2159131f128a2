"""A model sharded across servers: workers split their gradients and join the replies."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import flatten_util, jnp
from psgdsim.base.types import PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.collectives.base import chunk_offsets
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.server.server import SynchronousServer


def check_shards(task: Task, _world_size: int, num_servers: int) -> None:
    """Raise `ValueError` if there are more servers than parameters."""
    size = sum(leaf.size for _, leaf in trees.named_leaves(task.backward.shapes))
    if size < num_servers:
        raise ValueError(
            f"strategy.servers: expected at most one per parameter of the model, {size}; got {num_servers}"
        )


def _cut_into_shards(tree: PyTree, parts: int) -> list[Any]:
    vector = flatten_util.ravel_pytree(tree)[0]
    bounds = chunk_offsets(vector.shape[0], parts)
    return [vector[start:stop] for start, stop in itertools.pairwise(bounds)]


def _join_shards(parts: list[Any], like: PyTree) -> Any:
    return flatten_util.ravel_pytree(like)[1](jnp.concatenate(parts))


CUT_SHARDS: Final = Kernel("cut_shards", lazy_jit(_cut_into_shards, static=("parts",)))
JOIN_SHARDS: Final = Kernel("join_shards", lazy_jit(_join_shards))


class ServerShards:
    """The layout of a model on the servers: whole on one server, otherwise contiguous slices of the flat vector."""

    def __init__(self, node: Node) -> None:
        self._node = node

    async def cut(self, tree: PyTree) -> list[Any]:
        """Return each server's part: vectors `(d,)` of nearly equal size, or the whole tree for a single server."""
        if self._node.num_servers == 1:
            return [tree]
        parts: list[Any] = await self._node.compute(CUT_SHARDS, tree, self._node.num_servers)
        return parts

    async def join(self, parts: Sequence[Any], like: PyTree) -> Any:
        """Reassemble the parts into a tree shaped like `like`."""
        if len(parts) == 1:
            return parts[0]
        return await self._node.compute(JOIN_SHARDS, list(parts), like)

    def rng_stream(self, rank: int, shard: int) -> int:
        """Return the random stream index of a rank's part, unique across ranks and parts."""
        return rank + shard * self._node.world_size


class ShardServer(SynchronousServer):
    """A server that keeps one of the shards."""

    async def _init_state(self) -> Any:
        whole = await super()._init_state()
        parts = await ServerShards(self._node).cut(whole.params)
        return await self._node.compute(self._task.start, parts[self._node.servers.index(self._node.rank)])
