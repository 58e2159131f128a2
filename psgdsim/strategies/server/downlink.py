"""Downlink compression for `parameter_server`: the server sends the difference from each worker's copy.

Both sides add the decoded difference to that copy. Values that the codec drops remain in the next difference, which
gives error feedback without a separate residual.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from psgdsim.base.types import Params
from psgdsim.codecs.base import Codec
from psgdsim.core.codec_kernels import DOWNLINK, CodecKernels
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.ops import ADD_CHANGE, DIFFERENCE
from psgdsim.strategies.common.state import Stateful, saved_as


@dataclass(frozen=True, eq=False)
class WorkerCopy:
    """The model copy and the downlink codec state shared by a set of workers. Instances compare by identity.

    Attributes:
        params: the workers' parameters.
        encoder: the codec state on the server.
        decoder: the codec state on the workers.
    """

    params: Params
    encoder: Any
    decoder: Any


class DownlinkEncoder:
    """The server's record of each worker's copy of the model.

    Workers that have received the same replies share one `WorkerCopy`, so their next reply is encoded only once.
    """

    def __init__(self, node: Node, task: Task, codec: Codec) -> None:
        self._node, self._coding = node, task.coding(codec, DOWNLINK)
        self._by_worker: dict[int, WorkerCopy] = {}
        self._num_coded = 0

    async def begin(self, params: Params) -> None:
        """Record that all workers start with `params`."""
        self._initial_state = await self._node.compute(self._coding.init, params)
        self._begin_version(0, params)
        self._by_worker = dict.fromkeys(range(self._node.world_size), self._exact_copy)

    @property
    def snapshot(self) -> Any:
        """The workers' copy and both codec states. Valid only if all workers have received the same replies."""
        shared = self._by_worker[0]
        return self._num_coded, (shared.params, shared.encoder, shared.decoder)

    @snapshot.setter
    def snapshot(self, snapshot: Any) -> None:
        self._num_coded, shared = snapshot
        self._by_worker = dict.fromkeys(range(self._node.world_size), WorkerCopy(*shared))

    def _begin_version(self, version: int, params: Params) -> None:
        self._version, self._exact_copy = version, WorkerCopy(params, self._initial_state, self._initial_state)
        self._reply_cache: dict[WorkerCopy, tuple[Any, WorkerCopy]] = {}

    def params_of(self, worker: int) -> Any:
        """Return the parameters that a worker holds once all replies have arrived."""
        return self._by_worker[worker].params

    def record_full_model(self, worker: int, params: Params, version: int) -> None:
        """Record that a worker is sent `params` uncompressed."""
        if version != self._version:
            self._begin_version(version, params)
        self._by_worker[worker] = self._exact_copy

    async def encode(self, worker: int, params: Params, version: int) -> Any:
        """Return the payload that moves a worker's copy towards `params`."""
        if version != self._version:
            self._begin_version(version, params)
        before = self._by_worker[worker]
        if before not in self._reply_cache:
            self._reply_cache[before] = await self._encode_difference(before, params)
        payload, self._by_worker[worker] = self._reply_cache[before]
        return payload

    async def _encode_difference(self, before: WorkerCopy, params: Params) -> tuple[Any, WorkerCopy]:
        compute, coding = self._node.compute, self._coding
        difference = await compute(DIFFERENCE, params, before.params)
        self._num_coded += 1
        payload, encoder = await compute(coding.encode, difference, before.encoder, self._node.rank, self._num_coded)
        change, decoder = await compute(coding.decode, payload, before.decoder, difference)
        return payload, WorkerCopy(await compute(ADD_CHANGE, before.params, change), encoder, decoder)


@dataclass
class DownlinkDecoder(Stateful):
    """A worker's copy of a server's model.

    Args:
        coding: the coding of the replies; None if replies are uncompressed parameters.
        params: the worker's parameters; not stored if replies are uncompressed.
        decoder: the codec state on the worker.
    """

    saved_attributes = saved_as(params="params", decoder="decoder")

    node: Node
    coding: CodecKernels | None
    params: Any = None
    decoder: Any = None

    async def apply_reply(self, answer: Any) -> Any:
        """Apply a reply and return the worker's new parameters."""
        if self.coding is None:
            return answer
        change, self.decoder = await self.node.compute(self.coding.decode, answer, self.decoder, self.params)
        self.params = await self.node.compute(ADD_CHANGE, self.params, change)
        return self.params


async def make_downlink_decoder(node: Node, task: Task, codec: Codec | None, params: Params) -> DownlinkDecoder:
    """Return a worker's copy, initialized to `params`."""
    if codec is None:
        return DownlinkDecoder(node, None)
    coding = task.coding(codec, DOWNLINK)
    return DownlinkDecoder(node, coding, params, await node.compute(coding.init, params))
