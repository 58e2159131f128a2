"""The algorithm `broadcast`: each rank sends its payload to all others, and decodes and averages all payloads."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.state.containers import with_types_of
from psgdsim.base.types import Payload, PyTree
from psgdsim.base.xla.jaxprs import used_arguments
from psgdsim.base.xla.jit import cached_jit, lazy_jit
from psgdsim.core import collectives
from psgdsim.core.codec_kernels import CodecKernels
from psgdsim.core.codec_times import RepeatedFunction
from psgdsim.core.collectives.direct import STACK
from psgdsim.core.collectives.multicast import all_gather_stacked
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.coders import MeanCoder, RunCollective
from psgdsim.strategies.common.state import Stateful, saved_as

_STACKED_KEY: Final = "stacked"


def all_gather_coder(
    node: Node, task: Task, coding: CodecKernels, rows: Sequence[int], senders: Sequence[int]
) -> MeanCoder:
    """Return the coder in which `senders` send to all, given the sample count of each worker."""
    has_alike_payloads = coding.codec.has_fixed_size and len(senders) == node.world_size
    if has_alike_payloads and not coding.codec.is_identity:  # plain updates must get the bits of `Task.weighted_sum`
        return StackedGatherCoder(node, coding, rows)
    if coding.codec.is_on_host and coding.codec.unpack is None:
        return HostGatherCoder(node, task, coding, rows, senders)
    return ListedGatherCoder(node, task, coding, rows, senders)


class ListedGatherCoder(Stateful):
    """A `MeanCoder` for any codec, which decodes one payload after the other."""

    saved_attributes = saved_as(encoder="_encoder", decoders="_decoders")

    def __init__(
        self, node: Node, task: Task, coding: CodecKernels, rows: Sequence[int], senders: Sequence[int]
    ) -> None:
        self._node = node
        self._task = task
        self._coding = coding
        self._senders = list(senders)
        self._rows = tuple(rows)

    async def start(self, like: PyTree) -> None:
        """Initialize the codec states for pytrees shaped like `like`."""
        self._encoder = await self._node.compute(self._coding.init, like)
        self._decoders = dict.fromkeys(self._senders, self._encoder)
        # Ranks share the result of unpacking only if they pass the same template.
        self._shared_like = None if self._coding.codec.unpack is None else like

    async def encode(self, update: PyTree, step: int) -> Payload:
        """Return the payload that goes to all others."""
        node, self._update = self._node, update
        if node.rank not in self._senders:
            return None
        payload, self._encoder = await node.compute(self._coding.encode, update, self._encoder, node.rank, step)
        return payload

    async def exchange(self, coded: Payload, tag: str, _run: RunCollective) -> list[Any]:
        """Return the payloads of all senders."""
        return await collectives.all_gather(self._node, coded, tag=tag, senders=self._senders)

    async def decode(self, payloads: Sequence[Payload]) -> Any:
        """Return the mean, given the payloads of all senders."""
        like = self._update if self._shared_like is None else self._shared_like
        self._update = None
        updates, decoders = [], {}
        for rank, payload in zip(self._senders, payloads, strict=True):
            update, decoders[rank] = await self._node.compute(self._coding.decode, payload, self._decoders[rank], like)
            updates.append(update)
        self._decoders = decoders
        total = sum(self._rows)
        shares = [self._rows[rank] / total for rank in self._senders]
        return await self._node.compute(self._task.weighted_sum, shares, updates)


class HostGatherCoder(ListedGatherCoder):
    """A `MeanCoder` for a codec on the host, which decodes all payloads in one call that the ranks have in common."""

    async def decode(self, payloads: Sequence[Payload]) -> Any:
        """Return the mean, given the payloads of all senders."""
        like, self._update = self._update, None
        decode_mean = _host_mean_decoder(self._coding)
        shares = _shares(self._rows, tuple(self._senders))
        states = [self._decoders[rank] for rank in self._senders]
        mean, states = await self._node.compute(decode_mean, shares, list(payloads), states, like)
        self._decoders = dict(zip(self._senders, states, strict=True))
        return mean


class StackedGatherCoder(Stateful):
    """A `MeanCoder` for payloads of equal shapes, which decodes all in one call that the ranks have in common.

    There is a decoder for each rank until the first call stacks them, so a new view can set each one's counters.
    """

    def __init__(self, node: Node, coding: CodecKernels, rows: Sequence[int]) -> None:
        self._node = node
        self._coding = coding
        self._shares = _shares(tuple(rows), range(len(rows)))
        self._decode_mean = _mean_decoder(coding)
        self._decoders: Any = None
        self._stacked: Any = None

    @property
    def snapshot(self) -> Any:
        """The codec states."""
        return {"encoder": self._encoder, "decoders": self._decoders or {_STACKED_KEY: self._stacked}}

    @snapshot.setter
    def snapshot(self, snapshot: Any) -> None:
        self._encoder, self._decoders = snapshot["encoder"], snapshot["decoders"]
        if isinstance(self._decoders, dict) and _STACKED_KEY in self._decoders:
            self._stacked = with_types_of(self._decoders[_STACKED_KEY], self._encoder)
            self._decoders = None

    async def start(self, like: PyTree) -> None:
        """Initialize the codec states for pytrees shaped like `like`."""
        self._encoder = await self._node.compute(self._coding.init, like)
        self._decoders = dict.fromkeys(range(self._node.world_size), self._encoder)

    async def encode(self, update: PyTree, step: int) -> Payload:
        """Return the payload that goes to all others."""
        node, self._update = self._node, update
        payload, self._encoder = await node.compute(self._coding.encode, update, self._encoder, node.rank, step)
        return payload

    async def exchange(self, coded: Payload, tag: str, run: RunCollective) -> Payload:
        """Return the stacked payloads of all ranks."""
        return await run(all_gather_stacked, coded, tag=tag)

    async def decode(self, payloads: Payload) -> Any:
        """Return the mean, given the stacked payloads of all ranks."""
        like, self._update = self._update, None
        if self._decoders is not None:
            self._stacked = await self._stack_decoders()
            self._decoders = None
        mean, self._stacked = await self._node.compute(self._decode_mean, self._shares, payloads, self._stacked, like)
        return mean

    async def _stack_decoders(self) -> Any:
        states = [self._decoders[rank] for rank in range(self._node.world_size)]
        if all(state is states[0] for state in states):  # a call with a thousand arguments would take long
            return await self._node.compute(_REPEAT, states[0], len(states))
        return await self._node.compute(STACK, states)


@functools.lru_cache(maxsize=256)
def _shares(rows: tuple[int, ...], senders: tuple[int, ...] | range) -> Any:
    """Return each sender's weight, in one array for all ranks."""
    shares = (np.array(rows)[list(senders)] / sum(rows)).astype(np.float32)
    shares.flags.writeable = False
    return shares


def _repeat(state: PyTree, num: int) -> Any:
    return jax.tree.map(lambda leaf: jnp.broadcast_to(leaf, (num, *jnp.shape(leaf))), state)


_REPEAT = Kernel("stack", lazy_jit(_repeat, static=("num",)), is_concurrent=True)


@functools.lru_cache(maxsize=256)
def _mean_decoder(coding: CodecKernels) -> Kernel:
    """Return `(shares, payloads, states, like) -> (mean, states)`, which takes the time of each payload's `decode`."""
    decode = coding.decode

    def decode_mean(shares: Any, payloads: Payload, states: Any, like: PyTree) -> tuple[Any, Any]:
        def add(total: PyTree, inputs: tuple[Any, Payload, Any]) -> tuple[Any, Any]:
            share, payload, state = inputs
            update, state = decode.function(payload, state, template)
            return jax.tree.map(lambda before, leaf: before + share * leaf, total, update), state

        # Ranks share the result only if it does not depend on their templates, and a loop hides that.
        _, example = single_calls(shares, payloads, states, like)
        template = like if _reads_template(decode, *example) else trees.zeros_like(like)
        zeros = jax.tree.map(lambda leaf: jnp.zeros(leaf.shape, jnp.result_type(shares.dtype, leaf.dtype)), like)
        total, states = jax.lax.scan(add, zeros, (shares, payloads, states))
        return jax.tree.map(lambda leaf, like: leaf.astype(trees.sum_dtype(like.dtype)), total, like), states

    def single_calls(shares: Any, payloads: Payload, states: Any, like: PyTree) -> tuple[int, tuple[Any, ...]]:
        rows = jax.tree.map(lambda leaf: trees.shape_struct(leaf.shape[1:], leaf.dtype), (payloads, states))
        return len(shares), (*rows, like)

    return replace(decode, function=RepeatedFunction(cached_jit(coding.codec, decode_mean), decode, single_calls))


@functools.lru_cache(maxsize=256)
def _host_mean_decoder(coding: CodecKernels) -> Kernel:
    """Like `_mean_decoder`, for lists of payloads and states."""
    decode = coding.decode

    def decode_mean(shares: Any, payloads: list[Payload], states: list[Any], like: PyTree) -> tuple[Any, Any]:
        decoded = [decode.function(*pair, like) for pair in zip(payloads, states, strict=True)]
        updates, new_states = zip(*decoded, strict=True)
        return trees.weighted_sum(shares, updates), list(new_states)

    def single_calls(shares: Any, payloads: list[Payload], states: list[Any], like: PyTree) -> tuple[int, Any]:
        # A call on the host takes a time by its bytes, so one call with all bytes stands for calls of unlike sizes.
        updates = jax.tree.map(lambda leaf: trees.shape_struct((len(shares), *leaf.shape), leaf.dtype), like)
        return 1, (payloads, states, updates)

    return replace(decode, function=RepeatedFunction(decode_mean, decode, single_calls))


def _reads_template(decode: Kernel, payload: Payload, state: Any, like: PyTree) -> bool:
    is_used = used_arguments(jax.make_jaxpr(decode.function)(payload, state, like).jaxpr)
    return any(is_used[len(jax.tree.leaves((payload, state))) :])
