"""The server of `parameter_server`, which collects gradients, updates the model and replies to senders.

A worker's payload None requests the model. Any other payload is the parameter version, an encoded gradient, and either
the term or, for a server that calls its workers, whether the worker waits for a reply, and the number of its batch.

A worker's term is the number of times the worker has requested the model, and the server includes the term in the reply
to that request. The reply to a gradient is tagged with the gradient's term and version, so that a restarted worker
never accepts a reply meant for its previous incarnation.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Coroutine, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, NamedTuple

from psgdsim.base.arrays.per_rank import ByRank
from psgdsim.base.types import Params
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Message, Node
from psgdsim.core.task import Task
from psgdsim.strategies.common.aggregation import Aggregation
from psgdsim.strategies.common.aggregator import UpdateAggregator
from psgdsim.strategies.common.attacks import AttackerGroup
from psgdsim.strategies.common.peer_loss import ToleratedErrors
from psgdsim.strategies.common.positions import DataPositions
from psgdsim.strategies.common.state import Stateful, saved_as
from psgdsim.strategies.common.workers import PUSH_TAG, WorkerRoster
from psgdsim.strategies.delay_compensation import DelayCompensation
from psgdsim.strategies.server.downlink import DownlinkEncoder

GradientOutcome = tuple[int, int]
"""The model version that a gradient produced, and the gradient's staleness."""


MODEL_REPLY_TAG: Final = "pull"
"""The tag of the reply to a model request."""


def reply_tag(version: int, term: int) -> str:
    """Return the tag of the reply to a gradient with this version and term."""
    return f"{MODEL_REPLY_TAG} {version}, term {term}"


@dataclass(frozen=True)
class UpdateRule:
    """The settings for when the server updates the model, from which gradients, and with which replies.

    Args:
        num_gradients: the number of gradients per update; None for one from every live worker.
        is_waiting: whether the server finishes sending the replies before continuing.
        is_distinct: whether the gradients must come from distinct workers. If not, workers get an immediate reply.
        is_discounted: whether a gradient of staleness tau > 1 is weighted by 1 / tau.
        awaits_lost: whether an update that needs a lost worker waits until the worker rejoins.
        compensation: the correction for stale gradients, or None.
        downlink: the codec of the replies; None to send uncompressed parameters.
        aggregation: combines the gradients; None for the sample-weighted mean.
        attackers: the groups of workers whose gradients are forged.
    """

    num_gradients: int | None = None
    is_waiting: bool = True
    is_distinct: bool = True
    is_discounted: bool = False
    awaits_lost: bool = False
    compensation: DelayCompensation | None = None
    downlink: Codec | None = None
    aggregation: Aggregation | None = None
    attackers: Sequence[AttackerGroup] = ()

    def is_enough(self, num: int) -> bool:
        """Whether `num` gradients reach the fixed number that an update needs."""
        return self.num_gradients is not None and num >= self.num_gradients

    def num_updates(self, step: int, world_size: int) -> int:
        """Return the number of updates in a step, so that each step uses `world_size` gradients on average."""
        if self.num_gradients is None:
            return 1
        before, after = (-(-steps * world_size // self.num_gradients) for steps in (step - 1, step))
        return after - before


def mean_discount(shares: Mapping[float, float]) -> float:
    """Return `Steps.mean_weight` for a rule that `is_discounted`."""
    return sum(share / max(1, tau) for tau, share in shares.items())


class GradientPush(NamedTuple):
    """A gradient, the version of the parameters used, and the reply that the worker requests."""

    worker: int
    version: int
    gradient: Params
    wants: int

    @property
    def reply_tag(self) -> str:
        """The tag of the reply, if `wants` is a term."""
        return reply_tag(self.version, self.wants)


class ParameterServer(Stateful):
    """The program of the server.

    When a run resumes, asynchronous workers start without state, as after a crash, and request the model again. The
    reply tells them where to continue in their data.
    """

    saved_attributes = saved_as(state="_state", version="_version")

    def __init__(self, node: Node, task: Task, rule: UpdateRule, tolerated: ToleratedErrors) -> None:
        self._node, self._task, self._rule = node, task, rule
        self._workers = WorkerRoster(node, task, tolerated, lambda error: self._on_worker_lost(error.peer))
        self._aggregator = UpdateAggregator(node, task, rule.aggregation, rule.attackers)
        self._rows = task.rows(node.world_size)
        self._version = 0
        self._awaited = set(range(node.world_size))  # workers that have not pushed since their last reply
        self._awaiting_reply: set[int] = set()  # workers that have pushed and await a reply
        self._positions = DataPositions(node.world_size)
        self._terms: Counter[int] = Counter()
        self._sent_params: dict[int, Any] = {}  # these three only for delay compensation
        self._compensations: dict[int, Any] = {}
        self._initial_compensation: Any = None
        self._downlink = None if rule.downlink is None else DownlinkEncoder(node, task, rule.downlink)

    async def run(self, *, is_server_driven: bool) -> None:
        """Update the model until the run ends, then stop the workers if the server leads."""
        self._state = await self._init_state()
        await self._workers.start(self._state.params)
        if self._rule.compensation is not None:
            self._initial_compensation = await self._node.compute(self._rule.compensation.start, self._state.params)
        if self._downlink is not None:
            await self._downlink.begin(self._state.params)
        self._saved = await self._aggregator.restore(self._saved, self._state.params)
        for step in itertools.count(self._task.first_step):
            staleness: list[int] = []
            for _ in range(self._rule.num_updates(step, self._node.world_size)):
                staleness += await self._update(step)
            if not self._rule.is_waiting:
                self._node.record(staleness=sum(staleness) / len(staleness))
            self._node.record(version=self._version)
            # If the workers lead too, checkpoint their copy of the model.
            params = self._state.params if is_server_driven else self._worker_params(0)
            if not await self._node.checkpoint(step, [params], self._aggregator.checkpoint_state(self._saved)):
                break
        if is_server_driven:
            await self._stop_workers()

    @property
    def _saved(self) -> Any:
        """The state in a checkpoint."""
        return self._positions.beside(self.snapshot)

    @_saved.setter
    def _saved(self, saved: Any) -> None:
        self.snapshot = self._positions.take_from(saved)

    async def _init_state(self) -> Any:
        """Return the initial training state."""
        return await self._node.compute(self._task.init, 0, None)

    async def _update(self, step: int) -> list[int]:
        """Update the model once; return the staleness of each gradient."""
        pushes = await self._collect_pushes()
        staleness = [self._version - push.version for push in pushes]
        await self._apply_pushes(pushes, step)
        # Unless workers must be distinct, all but the last already have their reply.
        due = [push for push in pushes[0 if self._rule.is_distinct else -1 :] if push.worker in self._awaiting_reply]
        contents = [await self._reply_payload(push.worker) for push in due]
        answers = [
            self._send_reply(push.worker, push.reply_tag, content, self._version - 1 - push.version)
            for push, content in zip(due, contents, strict=True)
        ]
        if self._rule.awaits_lost:
            self._awaited |= self._workers.lost
        if self._rule.is_waiting:
            await self._node.gather(*answers)
        else:
            for answer in answers:
                self._node.spawn(answer)
        return staleness

    async def _stop_workers(self) -> None:
        """Reply to each worker's next push with a stop message."""
        while self._awaited - self._workers.lost:
            message = await self._workers.receive()
            if message is not None:
                self._awaited.discard(message.src)
                tag = MODEL_REPLY_TAG if message.payload is None else reply_tag(*message.payload[::2])
                await self._workers.send(message.src, None, tag=tag)

    # --- gradients ------------------------------------------------------------------------------------------------

    async def _collect_pushes(self) -> list[GradientPush]:
        """Return the gradients for one update, in worker order if workers are distinct, otherwise in arrival order."""
        pushes: dict[int, GradientPush] = {}
        while not pushes or (self._awaited and not self._rule.is_enough(len(pushes))):
            if (message := await self._receive_gradient()) is None:
                continue
            if self._rule.is_distinct:
                pushes[message.src] = await self._decode_push(message)
            else:
                push = pushes[len(pushes)] = await self._decode_push(message)
                if not self._rule.is_enough(len(pushes)):
                    content = await self._reply_payload(push.worker)
                    self._node.spawn(
                        self._send_reply(push.worker, push.reply_tag, content, self._version - push.version)
                    )
        return [pushes[key] for key in sorted(pushes)]

    async def _decode_push(self, message: Message) -> GradientPush:
        """Decode a gradient, and correct it if it is stale."""
        worker, (version, payload, wants, *batch) = message.src, message.payload
        self._positions.counts[worker] = batch[0] if batch else self._positions.counts[worker] + 1
        self._awaited.discard(worker)
        self._awaiting_reply.add(worker)
        like = self._state.params
        gradient = await self._workers.decode(worker, payload, like)
        rule = self._rule.compensation
        if rule is not None:
            gradient, self._compensations[worker] = await self._node.compute(
                rule.compensate, gradient, like, self._sent_params[worker], self._compensations[worker]
            )
        return GradientPush(worker, version, gradient, wants)

    async def _apply_pushes(self, pushes: Sequence[GradientPush], step: int) -> None:
        """Apply the mean of gradients."""
        workers, gradients = [push.worker for push in pushes], [push.gradient for push in pushes]
        if self._rule.is_discounted:
            rows = sum(self._rows[worker] for worker in workers)
            shares = [self._rows[push.worker] / rows / max(1, self._version - push.version) for push in pushes]
            await self._optimizer_step(await self._node.compute(self._task.weighted_sum, shares, gradients), step)
        else:
            await self._optimizer_step(await self._aggregate(workers, gradients, step), step)

    async def _aggregate(self, workers: Sequence[int], gradients: Sequence[Params], step: int) -> Any:
        """Return the mean or the aggregate of the given workers' gradients."""
        if len(workers) == 1 and self._rule.aggregation is None:
            return gradients[0]
        gradients = await self._aggregator.apply_attacks(workers, gradients, step)
        return await self._aggregator.combine([self._rows[worker] for worker in workers], gradients, self._version)

    async def _optimizer_step(self, gradient: Params, step: int) -> None:
        """Apply a gradient."""
        state = self._state
        if self._task.optimizer.schedule is not None:
            state = state._replace(step=step - 1)  # schedules count steps, and a step may have many updates
        self._state = await self._node.compute(self._task.apply, state, gradient)
        self._version += 1

    # --- answers --------------------------------------------------------------------------------------------------

    async def _reply_payload(self, worker: int) -> Any:
        """Return the reply's payload: the current parameters, or their encoded difference."""
        if self._downlink is None:
            return self._state.params
        return await self._downlink.encode(worker, self._state.params, self._version)

    def _worker_params(self, worker: int) -> Any:
        """Return the parameters that a worker will hold after the current reply."""
        return self._state.params if self._downlink is None else self._downlink.params_of(worker)

    def _send_reply(self, worker: int, tag: str, content: Any, *numbers: int) -> Coroutine[Any, Any, None]:
        """Return a coroutine that sends the model, with the gradient's staleness or the worker's term and position."""
        self._awaited.add(worker)
        self._awaiting_reply.discard(worker)
        if self._rule.compensation is not None:
            self._sent_params[worker] = self._worker_params(worker)
        return self._workers.send(worker, (content, self._version, *numbers), tag=tag)

    # --- membership ---------------------------------------------------------------------------------------------------

    async def _receive_gradient(self) -> Message | None:
        """Return the next gradient, or None if a worker joins first, or is lost while others remain."""
        message = await self._workers.receive()
        if message is None:
            self._workers.require_any()
        elif message.payload is None:
            self._on_worker_joined(message.src)
            return None
        return message

    def _on_worker_lost(self, worker: int) -> None:
        """Mark a worker as lost. With `awaits_lost`, updates that need the worker keep waiting."""
        self._awaiting_reply.discard(worker)
        if not self._rule.awaits_lost:
            self._awaited.discard(worker)

    def _on_worker_joined(self, worker: int) -> None:
        """Send the model to a worker that joins or rejoins."""
        self._workers.rejoin(worker)
        self._compensations[worker] = self._initial_compensation
        self._terms[worker] += 1
        if self._downlink is not None:
            self._downlink.record_full_model(worker, self._state.params, self._version)
        numbers = self._terms[worker], *self._positions.for_welcome(worker)
        self._node.spawn(self._send_reply(worker, MODEL_REPLY_TAG, self._state.params, *numbers))


class SynchronousServer(ParameterServer):
    """A server that waits for all workers in every step and cannot continue without one."""

    saved_attributes = saved_as(
        state="_state", version="_version", uplink_decoders="_decoder_states", downlink="_downlink_state"
    )

    @property
    def _saved(self) -> Any:
        """The state in a checkpoint; the workers save their own, and their data follows from the step."""
        return self.snapshot

    @_saved.setter
    def _saved(self, saved: Any) -> None:
        self.snapshot = saved

    async def _update(self, step: int) -> list[int]:
        """Update the model once; return the staleness, which is always 0."""
        node, task, params = self._node, self._task, self._state.params
        workers = range(node.world_size)

        async def decode(message: Message) -> Any:
            _, payload, _ = message.payload
            decoder = self._decoders[message.src]
            gradient, self._decoders[message.src] = await node.compute(task.decode, payload, decoder, params)
            return gradient

        gradients = await node.recv_each(workers, decode, tag=PUSH_TAG)
        await self._optimizer_step(await self._aggregate(workers, gradients, step), step)
        content = await self._reply_payload(0)  # all workers have received the same replies
        await node.send_each(workers, (content, self._version, 0), tag=reply_tag(self._version - 1, 0))
        return [0]

    @cached_property
    def _decoders(self) -> ByRank:
        """The codec state for each worker."""
        return ByRank(range(self._node.world_size), self._workers.initial_decoder)

    @property
    def _decoder_states(self) -> list[Any]:
        return [self._decoders[worker] for worker in range(self._node.world_size)]

    @_decoder_states.setter
    def _decoder_states(self, states: list[Any]) -> None:
        for worker, state in enumerate(states):
            self._decoders[worker] = state

    @property
    def _downlink_state(self) -> Any:
        return None if self._downlink is None else self._downlink.snapshot

    @_downlink_state.setter
    def _downlink_state(self, state: Any) -> None:
        if self._downlink is not None:
            self._downlink.snapshot = state
