"""Coders, which average in three phases: encode a rank's update, exchange payloads, decode the result."""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final, Protocol

from psgdsim.base import rng
from psgdsim.base.arrays.per_rank import pick
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, Key, Payload, PyTree
from psgdsim.base.xla.jit import cached_jit, lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.codecs.shapes import has_only_floats
from psgdsim.core import collectives
from psgdsim.core.codec_kernels import CodecKernels
from psgdsim.core.node import Collective, Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.ops import placeholder_kernel
from psgdsim.strategies.common.state import Stateful, saved_as

_WEIGHTING_PLACEHOLDER: Final = placeholder_kernel("weighted_sum")
"""Holds the weighting's place, so that the timeline is the same in all engines and for both models of `timed_as`."""

RunCollective = Callable[..., Coroutine[Any, Any, Any]]
"""`(operation, value, tag=)` performs a collective: `Node.collective`, or `background_runner` in a background job."""


def background_runner(node: Node) -> RunCollective:
    """Return the collective runner for a background job, during which the rank may compute and send."""
    return lambda operation, value, *, tag: operation(node, value, tag=tag)


class MeanCoder(Protocol):
    """Computes the sample-weighted mean of a pytree over all workers, in three phases."""

    snapshot: Any

    async def start(self, like: PyTree) -> None:
        """Initialize the codec state for pytrees shaped like `like`."""

    async def encode(self, update: PyTree, step: int) -> Any:
        """Encode this rank's contribution."""

    async def exchange(self, coded: Any, tag: str, run: RunCollective) -> Any:
        """Send and receive all messages, given the result of `encode`; this may run in the background."""

    async def decode(self, result: Any, /) -> Any:
        """Return the mean, given the result of `exchange`."""


async def coded_mean(coder: MeanCoder, update: PyTree, step: int, tag: str, run: RunCollective) -> Any:
    """Encode an update, exchange it with the other ranks, and return the decoded mean."""
    coded = await coder.encode(update, step)
    return await coder.decode(await coder.exchange(coded, tag, run))


class SummingCoder(Stateful):
    """Encodes a rank's contribution into payloads that can be summed in transit, and decodes their sum.

    Float payloads are weighted after encoding. If a payload contains integers, the update is instead scaled before
    encoding by the rank's sample count relative to the mean count, usually 1, and the sum is divided by the number of
    ranks.

    Args:
        coding: the coding of a codec whose payloads can be summed.
        rows: the sample count of each worker.
        total: the collective that sums vectors.
        is_weighted: if false, float payloads are summed unweighted, and the caller weights the result. The caller must
            not use its own contribution again.
    """

    saved_attributes = saved_as(encoder="_encoder", decoder="_decoder")

    def __init__(
        self,
        node: Node,
        task: Task,
        coding: CodecKernels,
        rows: Sequence[int],
        total: Collective,
        *,
        is_weighted: bool = True,
    ) -> None:
        self._node = node
        self._task = task
        self._coding = coding
        self._is_weighted = is_weighted
        self._scaler = MeanScaler(node, task, rows)
        self._all_reduce = total
        self._share = pick(rows, node.rank) / sum(rows)
        self._update: Any = None
        self._payload: Any = None

    async def start(self, like: PyTree) -> None:
        """Initialize the codec state for pytrees shaped like `like`."""
        self._encoder = self._decoder = await self._node.compute(self._coding.init, like)
        self._has_floats = has_only_floats(self._coding.codec, like)

    async def encode(self, update: PyTree, step: int) -> list[Any]:
        """Encode this rank's contribution and return the vectors to sum."""
        node = self._node
        self._update = update if self._has_floats else await self._scaler.prescale(update)
        coded = await node.compute(self._coding.encode, self._update, self._encoder, node.rank, step)
        self._payload, self._encoder = coded
        if not self._is_weighted:
            await node.compute(_WEIGHTING_PLACEHOLDER, None)
        elif self._has_floats:
            self._payload = await node.compute(self._task.weighted_sum, [self._share], [self._payload])
        vectors: list[Any] = await node.compute(collectives.TO_SUM, self._payload)
        return vectors

    async def exchange(self, coded: Sequence[Any], tag: str, run: RunCollective) -> list[Any]:
        """Return the sums of the vectors of all ranks."""
        return [await run(self._all_reduce, vector, tag=name) for vector, name in tag_vectors(coded, tag)]

    async def decode(self, totals: Sequence[Any]) -> Any:
        """Return the mean, given the sums of the vectors of all ranks."""
        payload = await self._node.compute(collectives.FROM_VECTORS, list(totals), self._payload)
        mean, self._decoder = await self._node.compute(self._coding.decode, payload, self._decoder, self._update)
        self._update = self._payload = None  # each is as large as the model
        return mean if self._has_floats else await self._scaler.to_mean(mean)


class ReductionCoder(Stateful):
    """Like `SummingCoder`, for a codec's `Reduction`: each round's payload depends on the earlier rounds' sums."""

    saved_attributes = saved_as(state="_state")

    def __init__(self, node: Node, task: Task, coding: CodecKernels, rows: Sequence[int], total: Collective) -> None:
        assert coding.codec.reduction is not None
        self._node = node
        self._coding = coding
        self._all_reduce = total
        self._scaler, self._max_rounds = MeanScaler(node, task, rows), coding.codec.reduction.largest
        self._rounds, self._finish = _reduction_kernels(coding.codec, coding.seed, coding.purpose)

    async def start(self, like: PyTree) -> None:
        """Initialize the codec state for pytrees shaped like `like`."""
        self._state = await self._node.compute(self._coding.init, like)

    async def encode(self, update: PyTree, step: int) -> Payload:
        """Return the payload of the first round."""
        node, self._step = self._node, step
        self._update = await node.compute(self._coding.guard, await self._scaler.prescale(update), node.rank, step)
        return await self._round_payload(())

    async def _round_payload(self, totals: tuple[Any, ...]) -> Payload:
        node = self._node
        return await node.compute(self._rounds[len(totals)], self._update, self._state, totals, node.rank, self._step)

    async def exchange(self, coded: Payload, tag: str, run: RunCollective) -> tuple[Any, ...]:
        """Return the sums of all rounds."""
        totals: tuple[Any, ...] = ()
        for i in range(len(self._rounds)):
            payload = await self._round_payload(totals) if i else coded
            add = self._all_reduce_max if i in self._max_rounds else functools.partial(self._all_reduce_sum, run)
            totals = (*totals, await add(payload, f"{tag}.{i}"))
        return totals

    async def decode(self, totals: tuple[Any, ...]) -> Any:
        """Return the mean, given the sums of all rounds."""
        node = self._node
        part = self._update
        self._update = None
        total, self._state = await node.compute(self._finish, part, self._state, totals, node.world_size)
        return await self._scaler.to_mean(total)

    async def _all_reduce_sum(self, run: RunCollective, payload: Payload, tag: str) -> Any:
        vectors = await self._node.compute(collectives.VECTORS, payload)
        totals = [await run(self._all_reduce, vector, tag=name) for vector, name in tag_vectors(vectors, tag)]
        return await self._node.compute(collectives.FROM_VECTORS, totals, payload)

    async def _all_reduce_max(self, payload: Payload, tag: str) -> Any:
        return await self._node.compute(ELEMENTWISE_MAX, await collectives.all_gather(self._node, payload, tag=tag))


@functools.lru_cache(maxsize=1024)
def _reduction_kernels(codec: Codec, seed: int, purpose: str) -> tuple[tuple[Kernel, ...], Kernel]:
    """Return the kernels of a codec's reduction, shared by the ranks of a process.

    The kernels are `(part, state, totals, rank, step) -> payload` for each round, and
    `(part, state, totals, world_size) -> (sum, state)`.
    """
    reduction = codec.reduction
    assert reduction is not None

    def kernel(i: int, round_fn: Callable[..., Any]) -> Kernel:
        def payload(key: Key, part: Any, state: Any, totals: Any, rank: int, step: int) -> Any:
            return round_fn(part, state, totals, jax.random.fold_in(jax.random.fold_in(key, rank), step))

        # The key is an argument, so that the seeds of a sweep share one program.
        keyed = functools.partial(cached_jit(codec, payload, i), rng.key(seed, purpose, i))
        return Kernel(f"round {i + 1} of the sum", keyed, "codec")

    rounds = tuple(kernel(i, round_fn) for i, round_fn in enumerate(reduction.rounds))
    return rounds, Kernel("end of the sum", cached_jit(codec, reduction.finish), "codec")


def _elementwise_max(trees: list[Any]) -> Any:
    return jax.tree.map(lambda *leaves: functools.reduce(jax.numpy.maximum, leaves), *trees)


ELEMENTWISE_MAX: Final = Kernel("largest", lazy_jit(_elementwise_max))
"""`(trees) -> tree`: the elementwise maximum."""


class MeanScaler:
    """Turns a sum into a mean when payloads cannot be weighted. The factors are 1 if all sample counts are equal."""

    def __init__(self, node: Node, task: Task, rows: Sequence[int]) -> None:
        self._node, self._task = node, task
        self._factor = None if len(set(rows)) == 1 else node.world_size * pick(rows, node.rank) / sum(rows)

    async def prescale(self, update: PyTree) -> Any:
        """Return this rank's update, scaled for encoding."""
        return update if self._factor is None else await self._scale(self._factor, update)

    async def to_mean(self, total: Any) -> Any:
        """Return the mean, given the sum of all ranks' scaled updates."""
        return await self._scale(1 / self._node.world_size, total)

    async def _scale(self, factor: Any, tree: PyTree) -> Any:
        return await self._node.compute(self._task.weighted_sum, [factor], [tree])


def tag_vectors(vectors: Sequence[Array], tag: str) -> list[tuple[Any, str]]:
    """Pair each vector with a unique tag."""
    return [(vector, f"{tag}/{i}" if i else tag) for i, vector in enumerate(vectors)]
