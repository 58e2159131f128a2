"""Encoding a rank's contribution to a mean, and decoding the summed or gathered payloads."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from psgdsim.base.per_rank import pick
from psgdsim.base.types import Array, PyTree
from psgdsim.codecs.shapes import has_floats_alone
from psgdsim.core import collectives
from psgdsim.core.codec_kernels import Coding
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.ops import placeholder
from psgdsim.strategies.common.state import Stateful, saved_as

_WEIGHTED_LATER: Final = placeholder("weighted_sum")
"""Holds the weighting's place, so that the timeline is the same in all engines and for both models of `timed_as`."""


class SummableCodec(Stateful):
    """Encodes a rank's contribution into payloads that can be summed in transit, and decodes their sum.

    Float payloads are weighted after encoding. If a payload contains integers, the update is instead scaled before
    encoding by the rank's sample count relative to the mean count, usually 1, and the sum is divided by the number of
    ranks.

    Args:
        coding: the coding of a codec whose payloads can be summed.
        rows: the sample count of each worker.
        is_weighted: if false, float payloads are summed as they are, and the caller weights the result.
    """

    kept = saved_as(encoder="_encoder", decoder="_decoder")

    def __init__(
        self, node: Node, task: Task, coding: Coding, rows: Sequence[int], *, is_weighted: bool = True
    ) -> None:
        self._node, self._task, self._coding, self._is_weighted = node, task, coding, is_weighted
        self._weights = Weights(node, task, rows)
        self._share = pick(rows, node.rank) / sum(rows)
        self._own: Any = None
        self._payload: Any = None

    async def start(self, like: PyTree) -> None:
        """Initialize the codec state for pytrees shaped like `like`."""
        self._encoder = self._decoder = await self._node.compute(self._coding.init, like)
        self._has_floats = has_floats_alone(self._coding.codec, like)

    async def encode(self, own: PyTree, step: int) -> list[Any]:
        """Encode this rank's contribution and return the vectors to sum."""
        node = self._node
        self._own = own if self._has_floats else await self._weights.before(own)
        coded = await node.compute(self._coding.encode, self._own, self._encoder, node.rank, step)
        self._payload, self._encoder = coded
        if not self._is_weighted:
            await node.compute(_WEIGHTED_LATER, None)
        elif self._has_floats:
            self._payload = await node.compute(self._task.weighted_sum, [self._share], [self._payload])
        vectors: list[Any] = await node.compute(collectives.VECTORS, self._payload)
        return vectors

    async def decode(self, totals: Sequence[Any]) -> Any:
        """Return the mean, given the sums of the vectors of all ranks."""
        payload = await self._node.compute(collectives.FROM_VECTORS, list(totals), self._payload)
        mean, self._decoder = await self._node.compute(self._coding.decode, payload, self._decoder, self._own)
        return mean if self._has_floats else await self._weights.after(mean)


class Gathered(Stateful):
    """Like `SummableCodec`, but for any codec: payloads are gathered, and each rank decodes them all."""

    kept = saved_as(encoder="_encoder", decoders="_decoders")

    def __init__(self, node: Node, task: Task, coding: Coding, rows: Sequence[int]) -> None:
        self._node, self._task, self._coding = node, task, coding
        self._shares = [num / sum(rows) for num in rows]

    async def start(self, like: PyTree) -> None:
        """Initialize the codec state for pytrees shaped like `like`."""
        self._like, self._encoder = like, await self._node.compute(self._coding.init, like)
        self._decoders = [self._encoder] * len(self._shares)

    async def encode(self, own: PyTree, step: int) -> list[Any]:
        """Return the one payload that goes to all others."""
        node = self._node
        payload, self._encoder = await node.compute(self._coding.encode, own, self._encoder, node.rank, step)
        return [payload]

    async def decode(self, gathered: Sequence[Any]) -> Any:
        """Return the mean, given the one list of all ranks' payloads."""
        node, pairs = self._node, zip(gathered[0], self._decoders, strict=True)
        decoded = [await node.compute(self._coding.decode, payload, decoder, self._like) for payload, decoder in pairs]
        self._decoders = [decoder for _, decoder in decoded]
        return await node.compute(self._task.weighted_sum, self._shares, [update for update, _ in decoded])


class Weights:
    """Turns a sum into a mean when payloads cannot be weighted. The factors are 1 if all sample counts are equal."""

    def __init__(self, node: Node, task: Task, rows: Sequence[int]) -> None:
        self._node, self._task = node, task
        self._factor = None if len(set(rows)) == 1 else node.world_size * pick(rows, node.rank) / sum(rows)

    async def before(self, own: PyTree) -> Any:
        """Return this rank's update, scaled for encoding."""
        return own if self._factor is None else await self._scaled(self._factor, own)

    async def after(self, total: Any) -> Any:
        """Return the mean."""
        return await self._scaled(1 / self._node.world_size, total)

    async def _scaled(self, factor: Any, tree: PyTree) -> Any:
        return await self._node.compute(self._task.weighted_sum, [factor], [tree])


def tagged(vectors: Sequence[Array], tag: str) -> list[tuple[Any, str]]:
    """Pair each vector with a unique tag."""
    return [(vector, f"{tag}/{i}" if i else tag) for i, vector in enumerate(vectors)]
