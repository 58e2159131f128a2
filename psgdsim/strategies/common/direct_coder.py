"""The algorithm `direct` for a codec whose payloads cannot be summed: each rank averages one part of the update.

A rank encodes the N parts of its update separately, and sends part j to rank j. Rank j decodes the received parts, and
sends the mean to all ranks, encoded again. All ranks decode the same payloads, their own too, and so end with the same
bits.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any, Final

from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Payload, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec, without_momentum
from psgdsim.codecs.parts import UpdateSplitter, in_parts, splitter_for, stacked
from psgdsim.core.codec_kernels import CodecKernels
from psgdsim.core.collectives import direct
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.coders import RunCollective
from psgdsim.strategies.common.state import Stateful

RECODING_PREFIX: Final = "mean of "
"""The prefix of the second encoding's random stream. Not an uplink prefix, so no postprocessor applies."""


class DirectCoder(Stateful):
    """A `MeanCoder` that encodes twice, with an all-to-all and an all-gather.

    Args:
        coding: the coding of whole updates.
        rows: the sample count of each worker.
        sender: the rank for random numbers and errors, if `node` is a member of a larger world.
    """

    def __init__(
        self, node: Node, task: Task, coding: CodecKernels, rows: Sequence[int], sender: int | None = None
    ) -> None:
        self._sender = node.rank if sender is None else sender
        self._node, self._shares = node, np.array(rows, np.float32) / np.float32(sum(rows))
        self._shares.flags.writeable = False
        codec, mean_codec = coding.codec, _mean_codec(coding.codec)
        splitter = splitter_for(task.codec, node.world_size)
        self._update_coding = task.coding(in_parts(codec, splitter), coding.purpose)
        self._received_coding = task.coding(stacked(codec), coding.purpose)
        self._mean_coding = task.coding(mean_codec, RECODING_PREFIX + coding.purpose)
        self._gathered_coding = task.coding(in_parts(mean_codec, splitter), RECODING_PREFIX + coding.purpose)
        self._cut, self._mean = _part_kernels(splitter)
        self._is_packed = not codec.has_fixed_size

    @property
    def snapshot(self) -> Any:
        """The codec states. Their keys name the parts, so that a new view keeps only residuals of the same values."""
        return {key: getattr(self, name) for key, name in self._snapshot_attributes().items()}

    @snapshot.setter
    def snapshot(self, snapshot: Any) -> None:
        for key, name in self._snapshot_attributes().items():
            setattr(self, name, snapshot[key])

    def _snapshot_attributes(self) -> dict[str, str]:
        node = self._node
        part = "part" if type(node.rank) is not int else f"part {node.rank}"
        keys = ("encoder of parts", f"decoders of {part}", f"encoder of {part}", "decoders of means")
        names = ("_encoder", "_decoders", "_mean_encoder", "_mean_decoders")
        return {f"{key} of {node.world_size}": name for key, name in zip(keys, names, strict=True)}

    async def start(self, like: PyTree) -> None:
        """Initialize the codec states for pytrees shaped like `like`."""
        node = self._node
        self._like, part = await node.compute(self._cut, like)
        self._encoder = self._decoders = await node.compute(self._update_coding.init, like)
        self._mean_encoder = await node.compute(self._mean_coding.init, part)
        self._mean_decoders = await node.compute(self._gathered_coding.init, like)

    async def encode(self, update: PyTree, step: int) -> Payload:
        """Return the payloads of this rank's parts."""
        node, self._update, self._step = self._node, update, step
        coded, self._encoder = await node.compute(self._update_coding.encode, update, self._encoder, self._sender, step)
        return coded

    async def exchange(self, coded: Payload, tag: str, run: RunCollective) -> Payload:
        """Average this rank's part, and return the payloads of the means of all parts."""
        node, is_packed = self._node, self._is_packed
        received = await run(direct.all_to_all_list if is_packed else direct.swap_stacked, coded, tag=f"{tag} parts")
        addends, self._decoders = await node.compute(self._received_coding.decode, received, self._decoders, self._like)
        mean = await node.compute(self._mean, self._shares, addends, node.rank, self._update)
        coded, self._mean_encoder = await node.compute(
            self._mean_coding.encode, mean, self._mean_encoder, self._sender, self._step
        )
        return await run(direct.all_gather_list if is_packed else direct.gather_stacked, coded, tag=f"{tag} means")

    async def decode(self, means: Payload) -> Any:
        """Return the mean, given the payload of each part."""
        update, self._update = self._update, None
        mean, self._mean_decoders = await self._node.compute(
            self._gathered_coding.decode, means, self._mean_decoders, update
        )
        return mean


@functools.lru_cache(maxsize=256)
def _mean_codec(codec: Codec) -> Codec:
    """Return the codec of the means, which already contain the first encoding's momentum."""
    return Codec(
        lambda like: without_momentum(codec.init(like)),
        codec.encode,
        codec.decode,
        pack=codec.pack,
        unpack=codec.unpack,
        is_on_host=codec.is_on_host,
    )


@functools.cache
def _part_kernels(splitter: UpdateSplitter) -> tuple[Kernel, Kernel]:
    """Return `(like) -> (zeros of all parts, of one part)`, and `(weights, stacked addends, rank, like) -> mean`."""

    def zeros(like: PyTree) -> Any:
        all_parts = jax.tree.map(jnp.zeros_like, splitter.cut(like))
        return all_parts, jax.tree.map(lambda leaf: leaf[0], all_parts)

    def mean(weights: Any, addends: PyTree, rank: Any, like: PyTree) -> Any:
        return splitter.reset_padding(jax.tree.map(functools.partial(_weighted_sum, weights), addends), rank, like)

    return Kernel("cut", lazy_jit(zeros)), Kernel("weighted_sum", lazy_jit(mean), has_template=True)


def _weighted_sum(weights: Any, addends: Any) -> Any:
    """Add in the order of the ranks, and in at least float32."""
    zeros = jnp.zeros(addends.shape[1:], jnp.result_type(weights.dtype, addends.dtype))
    total, _ = jax.lax.scan(lambda total, pair: (total + pair[0] * pair[1], None), zeros, (weights, addends))
    return total.astype(addends.dtype)
