"""The workers of `parameter_server`: one awaits a reply to each gradient, and the others are called by the server."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Coroutine, Sequence
from dataclasses import dataclass
from typing import Any

from psgdsim.base.types import Params, Payload
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Job, Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.peer_loss import ToleratedErrors
from psgdsim.strategies.common.state import Stateful, saved_as
from psgdsim.strategies.common.workers import LEAVE, PUSH_TAG
from psgdsim.strategies.server.downlink import DownlinkDecoder, make_downlink_decoder
from psgdsim.strategies.server.server import MODEL_REPLY_TAG, GradientOutcome, reply_tag
from psgdsim.strategies.server.shards import ServerShards


async def push_pull_worker(node: Node, task: Task, downlink: Codec | None, *, is_server_driven: bool) -> None:
    """Compute and push gradients, each at the parameters from the servers' last replies."""
    blocks, shards = task.blocks(node.world_size), ServerShards(node)
    answer = await _request_model(node) if is_server_driven else ((await node.compute(task.init, 0, None)).params, 0, 0)
    if answer is None:
        return
    params, version, term, *position = answer
    num_earlier = position[0] if position else 0  # the batches of this rank's earlier processes
    del answer  # or the first parameters would stay in memory
    codecs = await _init_codecs(node, task, downlink, await shards.cut(params))
    if not is_server_driven:
        params, version, codecs.snapshot = await node.restore((params, version, codecs.snapshot))

    async def push(batch: int) -> Any:  # a function, so that its arrays are freed on return
        losses, gradients = await node.compute(
            task.gradients, [params], [blocks.ids(batch, node.rank)], *task.draws(batch)
        )
        payloads: list[Any] = []
        whole = gradients[0]
        if node.num_servers > 1 and task.uplink.has_guard:  # skip an update on all shards or on none
            whole = await node.compute(task.uplink.guard, whole, node.rank, batch)
        for shard, part in enumerate(await shards.cut(whole)):
            key = shards.rng_stream(node.rank, shard)
            encode = task.encode, part, codecs.encoders[shard], key, batch
            payload, codecs.encoders[shard] = await node.compute(*encode)
            payloads.append(payload)
        pairs = zip(node.servers, payloads, strict=True)
        await node.gather(*(node.send(server, (version, payload, term), tag=PUSH_TAG) for server, payload in pairs))
        return losses[0]

    for step in itertools.count(1 if is_server_driven else task.first_step):
        loss = await push(num_earlier + step)
        answers = [(await node.recv(server, tag=reply_tag(version, term))).payload for server in node.servers]
        if answers[0] is None:
            return
        _, new_version, staleness = answers[0]
        node.record(loss=loss, staleness=staleness, version=version + staleness + 1)
        new_parts = [
            await decoder.apply_reply(part) for decoder, (part, _, _) in zip(codecs.held, answers, strict=True)
        ]
        params, version = await shards.join(new_parts, params), new_version
        if is_server_driven:
            node.end_step(step)
        elif not await node.checkpoint(step, [params], (params, version, codecs.snapshot)):
            return


async def _request_model(node: Node) -> Any:
    """Request the model; return the parameters, version, term and any position, or None if the run is over."""
    [server] = node.servers
    await node.send(server, None, tag=PUSH_TAG)
    return (await node.recv(server, tag=MODEL_REPLY_TAG)).payload


@dataclass
class _WorkerCodecStates(Stateful):
    """A worker's uplink and downlink codec state for each server's shard."""

    saved_attributes = saved_as(encoders="encoders", held="held")

    encoders: list[Any]
    held: list[DownlinkDecoder]


async def _init_codecs(node: Node, task: Task, downlink: Codec | None, parts: Sequence[Any]) -> _WorkerCodecStates:
    """Return a worker's initial codec state."""
    encoders = [await node.compute(task.init_codec, part) for part in parts]
    return _WorkerCodecStates(encoders, [await make_downlink_decoder(node, task, downlink, part) for part in parts])


class InterruptibleWorker:
    """A worker that computes until the server calls, and then restarts from the received parameters.

    Each gradient that the server applies counts as a step. The step ends when the worker starts its next
    gradient or is called.
    """

    def __init__(self, node: Node, task: Task, tolerated: ToleratedErrors) -> None:
        self._node = node
        self._task = task
        self._tolerated = tolerated
        [self._server] = node.servers
        self._blocks = task.blocks(node.world_size)
        self._num_batches = 0
        self._encoder: Any = None
        # For each pushed gradient with an unknown outcome: its loss, and the time at which the next one started.
        self._losses: list[tuple[Any, Any]] = []
        self._steps = itertools.count(1)

    async def run(self) -> None:
        """Request the model, then follow the server's calls until the run is over."""
        await self._node.send(self._server, None, tag=PUSH_TAG)
        job: Job | None = None
        while True:
            params, version, outcomes, lead, *position = (
                await self._node.recv(self._server, tag=MODEL_REPLY_TAG)
            ).payload
            self._num_batches = max([self._num_batches, *position])
            if job is not None:
                job.cancel()
            self._record_outcomes(outcomes)
            if params is None:
                await self._node.send(self._server, LEAVE, tag=PUSH_TAG)
                return
            if self._encoder is None:
                self._encoder = await self._node.compute(self._task.init_codec, params)
            job = self._start_computing(params, version, lead)

    def _record_outcomes(self, outcomes: Sequence[GradientOutcome]) -> None:
        """End a step for each applied gradient. A call may report on gradients from before a crash."""
        for (loss, moment), (version, staleness) in zip(self._losses, outcomes, strict=False):
            self._node.record(loss=loss, staleness=staleness, version=version)
            self._node.end_step(next(self._steps), moment)
        del self._losses[: len(outcomes)]

    def _start_computing(self, params: Params, version: int, lead: int) -> Job:
        """Start to compute."""
        return self._node.spawn(self._tolerate_loss(self._compute_and_push(params, version, lead)))

    async def _tolerate_loss(self, coroutine: Coroutine[Any, Any, None]) -> None:
        with contextlib.suppress(*self._tolerated):  # the receive loop sees the loss too
            await coroutine

    async def _compute_and_push(self, params: Params, version: int, lead: int) -> None:
        """Compute and push gradients until the worker must wait for a call."""
        raise NotImplementedError

    async def _next_gradient(self, params: Params) -> tuple[Any, Any]:
        """Return the next batch's gradient, both plain and encoded."""
        if self._losses:
            self._losses[-1] = self._losses[-1][0], self._node.moment()
        draw = self._num_batches = self._num_batches + 1
        ids = [self._blocks.ids(draw, self._node.rank)]
        losses, gradients = await self._node.compute(self._task.gradients, [params], ids, *self._task.draws(draw))
        payload, encoder = await self._node.compute(
            self._task.encode, gradients[0], self._encoder, self._node.rank, draw
        )
        self._encoder = encoder  # nothing blocks before the send, so the codec state matches what is sent
        self._losses.append((losses[0], None))
        return gradients[0], payload

    def _push(self, version: int, payload: Payload, *, wants_reply: bool) -> Job:
        """Start sending a gradient. A call does not cancel the send."""
        send = self._node.send(self._server, (version, payload, wants_reply, self._num_batches), tag=PUSH_TAG)
        return self._node.spawn(self._tolerate_loss(send))


class RestartedWorker(InterruptibleWorker):
    """Compute up to `num` gradients at the parameters of the last call, no more than the server can use."""

    def __init__(self, node: Node, task: Task, tolerated: ToleratedErrors, *, num: int) -> None:
        super().__init__(node, task, tolerated)
        self._max_gradients = num

    def _start_computing(self, params: Params, version: int, lead: int) -> Job:
        self._losses.clear()  # gradients without an outcome arrived too late
        return super()._start_computing(params, version, lead)

    async def _compute_and_push(self, params: Params, version: int, _lead: int) -> None:
        for _ in range(self._max_gradients):
            _, payload = await self._next_gradient(params)
            # Send one at a time: a backlog at the next call would delay the gradients that the server then needs.
            await self._push(version, payload, wants_reply=False).wait()


class SspWorker(InterruptibleWorker):
    """Compute gradients at a cached copy of the model, and refresh a copy that may be too stale.

    Args:
        bound: the maximum lead over the slowest worker, as known from the cached copy, at which this worker may start
            another gradient; None to request the model after every gradient.
    """

    def __init__(self, node: Node, task: Task, tolerated: ToleratedErrors, *, bound: int | None) -> None:
        super().__init__(node, task, tolerated)
        self._bound = bound
        self._state: Any = None

    async def _compute_and_push(self, params: Params, version: int, lead: int) -> None:
        while True:
            gradient, payload = await self._next_gradient(params)
            lead += 1
            wants_reply = self._bound is None or lead > self._bound
            self._push(version, payload, wants_reply=wants_reply)  # no need to wait: every gradient is used
            if wants_reply:
                return
            params = await self._apply_locally(params, gradient)
            version += 1  # the copy includes this worker's own updates

    async def _apply_locally(self, params: Params, gradient: Params) -> Any:
        """Apply the worker's gradient to the cached copy, using a local optimizer state."""
        if self._state is None:
            self._state = await self._node.compute(self._task.init, 0, None)
        self._state = await self._node.compute(self._task.apply, self._state._replace(params=params), gradient)
        return self._state.params
