"""Building blocks of collectives: kernels that split, concatenate and add vectors, and groups of ranks."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any

from psgdsim.base.arrays import trees
from psgdsim.base.errors import CodecError, ProgramError
from psgdsim.base.lazy import flatten_util, jax, jnp, np
from psgdsim.base.types import Array, Payload, PyTree
from psgdsim.base.xla import host_arrays
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.core.node import Kernel, Node

Ranks = Sequence[int]
"""The distinct ranks that participate in a collective; each rank passes the same list."""


def chunk_offsets(length: int, parts: int) -> list[int]:
    """Return the offsets that split a vector into nearly equal parts: part j is `[offsets[j]:offsets[j + 1]]`.

    Example:
        >>> chunk_offsets(7, 3), chunk_offsets(1, 2)
        ([0, 2, 4, 7], [0, 0, 1])
    """
    return [j * length // parts for j in range(parts + 1)]


def _cut_into_chunks(vector: Array, parts: int) -> list[Any]:
    return [vector[start:stop] for start, stop in itertools.pairwise(chunk_offsets(vector.shape[0], parts))]


def _split_in_two(vector: Array, place: int) -> tuple[Any, Any]:
    return vector[:place], vector[place:]


def _join_chunks(parts: list[Any]) -> Any:
    return jnp.concatenate(parts)


def _ravel(tree: PyTree) -> Any:
    dtypes = sorted({str(leaf.dtype) for leaf in jax.tree.leaves(tree)})
    if len(dtypes) > 1:
        raise CodecError(
            f"values of {' and '.join(dtypes)} cannot form one vector: expected one type of values; VECTORS makes a "
            "vector of each"
        )
    return flatten_util.ravel_pytree(tree)[0]


def _unravel(vector: Array, like: PyTree) -> Any:
    return flatten_util.ravel_pytree(like)[1](vector)


def _on_numpy_views(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function of a vector and a number to run on a numpy array, whose slices are views."""
    return lambda vector, number: function(np.asarray(vector), number)


def _from_vectors(vectors: Sequence[Array], like: PyTree) -> Any:
    return jax.tree.map(host_arrays.ensure_aligned, trees.from_vectors(trees.to_host(vectors), like))


ADD = Kernel("add", lazy_jit(lambda a, b: a + b), is_concurrent=True, on_host=host_arrays.try_add)
CUT = Kernel(
    "cut", lazy_jit(_cut_into_chunks, static=("parts",)), is_concurrent=True, on_host=_on_numpy_views(_cut_into_chunks)
)
SPLIT = Kernel(
    "split", lazy_jit(_split_in_two, static=("place",)), is_concurrent=True, on_host=_on_numpy_views(_split_in_two)
)
JOIN = Kernel("join", lazy_jit(_join_chunks), is_concurrent=True, on_host=host_arrays.join)
RAVEL = Kernel("ravel", lazy_jit(_ravel), is_linear=True)
UNRAVEL = Kernel("unravel", lazy_jit(_unravel), has_template=True)
VECTORS = Kernel(
    "ravel",
    lazy_jit(trees.to_vectors),
    is_linear=True,
    on_host=lambda tree: trees.to_vectors(trees.to_host(tree), host_arrays.join),
)
"""`(tree) -> [vector, ...]`: one vector per dtype in the tree."""
TO_SUM = replace(VECTORS)
"""`VECTORS` for a program that needs neither the vectors nor the tree's values again, but passes the sums to
`FROM_VECTORS`. Real mode may then add in place."""
FROM_VECTORS = Kernel("unravel", lazy_jit(trees.from_vectors), on_host=_from_vectors, has_template=True)
"""`(vectors, like) -> tree`."""


class CollectiveGroup:
    """The ranks of a collective. A rank's place is its index in the list, from 0 to `size - 1`.

    Args:
        ranks: the participating ranks; None for all workers in ascending order.

    Attributes:
        node: this rank's node.
        ranks: the ranks in order.
        size: the number of ranks.
        place: this rank's index in `ranks`.

    Raises:
        ProgramError: a rank is listed twice, or this rank is not listed.
    """

    def __init__(self, node: Node, ranks: Ranks | None = None) -> None:
        self.node = node
        members = range(node.world_size) if ranks is None else ranks
        # A range is searched and hashed in constant time, which matters when thousands of members do so.
        self.ranks: Ranks = members if isinstance(members, range) else tuple(members)
        self.size = len(self.ranks)
        are_distinct = isinstance(members, range) or len(set(self.ranks)) == self.size
        is_member = node.rank < node.world_size if ranks is None else node.rank in self.ranks
        if not (is_member and are_distinct):
            raise ProgramError(
                f"rank {node.rank}: expected a collective of different ranks, this one among them; got {[*self.ranks]}"
            )
        self.place = node.rank if ranks is None else self.ranks.index(node.rank)

    def place_of(self, rank: int | None) -> int:
        """Return the place of a rank, 0 for None.

        Raises:
            ProgramError: the rank is not in the group.
        """
        if rank is not None and rank not in self.ranks:
            raise ProgramError(f"rank {self.node.rank}: root: expected one of the ranks {[*self.ranks]}; got {rank}")
        return 0 if rank is None else self.ranks.index(rank)

    def shortcut(
        self, pattern: CollectivePattern, value: Payload, tag: str, chunk: float | None = None, **settings: Any
    ) -> Coroutine[Any, Any, Any] | None:
        """Return a collective as one event of this group, if the driver has one; see `FastPaths.shortcut`."""
        if self.size == 1:
            return None
        if pattern is CollectivePattern.RING_REDUCE_SCATTER and isinstance(value, dict | list | tuple):
            raise ProgramError(
                f"rank {self.node.rank}: collective {tag!r}: expected one vector; got a {type(value).__name__}; "
                "node.compute(collectives.RAVEL, tree) makes one, and UNRAVEL reverses that"
            )
        return self.node.shortcut(CollectiveSpec(pattern, self.ranks, chunk, **settings), value, tag)

    async def send(self, place: int, payload: Payload, tag: str) -> None:
        """Send to the rank at index `place`."""
        await self.node.send(self.ranks[place], payload, tag=tag)

    async def recv(self, place: int, tag: str) -> Any:
        """Receive from the rank at index `place` and return the payload."""
        return (await self.node.recv(self.ranks[place], tag=tag)).payload

    async def exchange(self, dst: int, payload: Payload, src: int, tag: str) -> Any:
        """Send to place `dst` while receiving from place `src`, which may be the same; return the received payload."""
        _, received = await self.node.gather(self.send(dst, payload, tag), self.recv(src, tag))
        return received
