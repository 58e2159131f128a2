"""The algorithm `hierarchical` for a codec whose payloads cannot be summed: only means between groups are encoded.

A reduce-scatter without the codec leaves each rank with one part of its group's mean. The ranks with the same part, one
per group, average it as `direct` does. An all-gather then spreads the decoded parts within each group.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base import trees
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.identity import identity
from psgdsim.codecs.parts import Parts, parts_of
from psgdsim.core import collectives
from psgdsim.core.codec_kernels import Coding
from psgdsim.core.collectives.base import JOIN
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.coded_parts import CodedParts
from psgdsim.strategies.common.members import Members
from psgdsim.strategies.common.side_stream import SideStream
from psgdsim.strategies.common.state import Stateful
from psgdsim.strategies.common.summable_payloads import RAVEL_BESIDE, UNRAVEL_BESIDE, Run, beside, tagged

BETWEEN: Final = "groups of "
"""The prefix of the codec's random stream. It is not an uplink's, so that no postprocessor applies again."""

_IDENTITY: Final = identity()


class CodedGroups(Stateful):
    """A `Coder` with exact sums within groups of neighbouring ranks, and `CodedParts` between them.

    Args:
        coding: the coding of whole updates.
        rows: the sample count of each worker.
        group_size: a divisor of the number of workers.
    """

    def __init__(self, node: Node, task: Task, coding: Coding, rows: Sequence[int], group_size: int) -> None:
        self._node = node
        self._task = task
        self._coding = coding
        self._uncoded = task.coding(_IDENTITY, coding.purpose)
        group, place = divmod(node.rank, group_size)
        self._near = range(group * group_size, (group + 1) * group_size)
        self._across = SideStream(Members(node, range(place, node.world_size, group_size)))
        group_rows = [sum(rows[first : first + group_size]) for first in range(0, len(rows), group_size)]
        self._share = rows[node.rank] / (group_rows[group] or 1)
        between = task.coding(coding.codec, BETWEEN + coding.purpose)
        self._between = CodedParts(self._across, task, between, group_rows, sender=node.rank)
        self._kernels = _kernels(parts_of(task.codec, group_size))
        self._key = f"part {place} of {group_size} in a group"

    @property
    def snapshot(self) -> Any:
        """The codec states. Their key names the part, so that a new view keeps only residuals of the same values."""
        return {self._key: self._between.snapshot}

    @snapshot.setter
    def snapshot(self, snapshot: Any) -> None:
        self._between.snapshot = snapshot[self._key]

    async def start(self, like: PyTree) -> None:
        """Initialize the codec states for pytrees shaped like `like`."""
        self._part = await self._node.compute(self._kernels.zeros, like)
        await self._between.start(self._part)

    async def encode(self, own: PyTree, step: int) -> Any:
        """Return the vectors to sum within the group. Postprocessors and the check for NaN get the whole update."""
        node = self._node
        self._step = step
        self._own, _ = await node.compute(self._uncoded.encode, own, (), node.rank, step)
        if not self._uncoded.has_guard:
            self._own = await node.compute(self._coding.guard, self._own, node.rank, step)
        vectors = await node.compute(self._kernels.ravel, self._own)
        return await node.compute(self._task.weighted_sum, [self._share], [vectors])

    async def exchange(self, coded: Sequence[Array], tag: str, run: Run) -> list[Array]:
        """Return the vectors of the mean of all ranks."""
        node = self._node
        if run != node.collective:
            self._across.fork()
        sums = [await self._scatter(vector, name) for vector, name in tagged(coded, f"{tag} in")]
        part = await node.compute(UNRAVEL_BESIDE, sums, self._part)
        means = await node.compute(RAVEL_BESIDE, await self._mean_of_groups(part, f"{tag} x"))
        return [await self._gather(vector, name) for vector, name in tagged(means, f"{tag} in")]

    async def _scatter(self, vector: Array, tag: str) -> Array:
        return await collectives.ring_reduce_scatter(self._node, vector, tag=tag, ranks=self._near)

    async def _mean_of_groups(self, part: PyTree, tag: str) -> PyTree:
        coded = await self._between.encode(part, self._step)
        return await self._between.decode(await self._between.exchange(coded, tag, beside(self._across)))

    async def _gather(self, vector: Array, tag: str) -> Array:
        parts = await collectives.ring_all_gather(self._node, vector, tag=tag, ranks=self._near)
        return await self._node.compute(JOIN, parts)

    async def decode(self, vectors: Sequence[Array]) -> Any:
        """Return the mean, given its vectors."""
        await self._across.join()
        own, self._own = self._own, None
        return await self._node.compute(self._kernels.unravel, vectors, own)


class _Kernels(NamedTuple):
    """The kernels that flatten an update so that each of a ring's equal chunks is one part of the update.

    Attributes:
        zeros: `(like) -> part`.
        ravel: `(update) -> vectors`, one for each dtype.
        unravel: `(vectors, like) -> update`.
    """

    zeros: Kernel
    ravel: Kernel
    unravel: Kernel


@functools.cache
def _kernels(parts: Parts) -> _Kernels:
    def zeros(like: PyTree) -> PyTree:
        return jax.tree.map(lambda leaf: jnp.zeros(leaf.shape[1:], leaf.dtype), parts.cut(like))

    def ravel(update: PyTree) -> list[Array]:
        return [matrix.ravel() for matrix in jax.vmap(trees.vectors)(parts.cut(update))]

    def unravel(vectors: Sequence[Array], like: PyTree) -> PyTree:
        matrices = [vector.reshape(parts.num, -1) for vector in vectors]
        return parts.join(jax.vmap(trees.from_vectors, (0, None))(matrices, zeros(like)), like)

    return _Kernels(
        Kernel("zeros", lazy_jit(zeros)),
        Kernel("ravel", lazy_jit(ravel)),
        Kernel("unravel", lazy_jit(unravel), has_template=True),
    )
