"""Federated servers, which call clients, apply the updates, and stop the clients at the end of the run."""

from __future__ import annotations

import copy
import itertools
import math
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from psgdsim.base import rng
from psgdsim.base.errors import RecvTimeout
from psgdsim.base.state.copies import writable_copy
from psgdsim.base.types import Params, PyTree
from psgdsim.core.node import Message, Node
from psgdsim.core.optimizers import Optimizer
from psgdsim.core.task import Task
from psgdsim.data.blocks.stream_order import StreamOrder
from psgdsim.models.base import ClientReply
from psgdsim.strategies.common.aggregation import Aggregation
from psgdsim.strategies.common.aggregator import UpdateAggregator
from psgdsim.strategies.common.attacks import AttackerGroup
from psgdsim.strategies.common.ops import ADD_CHANGE, ZEROS
from psgdsim.strategies.common.workers import WorkerRoster
from psgdsim.strategies.federated.client import MODEL_TAG, ClientSettings, TrainReply, TrainRequest
from psgdsim.strategies.federated.fedopt import ServerModel
from psgdsim.strategies.federated.own_rule import OwnServerRule
from psgdsim.strategies.federated.selection import Candidates, ClientSelection
from psgdsim.strategies.federated.sharing import split_uncoded


class FederatedServer(ABC):
    """The base class of federated servers."""

    def __init__(self, node: Node, task: Task, clients: ClientSettings, optimizer: Optimizer | None) -> None:
        self._node, self._task, self._clients = node, task, clients
        self._model = ServerModel(node, task, optimizer, clients.sharing)
        self._aggregator = UpdateAggregator(node, task, None, ())
        self._workers = WorkerRoster(node, task, clients.tolerated, lambda error: self._on_client_lost(error.peer))
        self._dropped = 0
        self._without_batch = {i for i, sizes in enumerate(clients.batch_sizes(task, node.world_size)) if not sizes}
        blocks = task.blocks(node.world_size)
        self._streams = blocks if isinstance(blocks, StreamOrder) else None
        # The server counts each client's batches, because only its state outlives a crash or a resume.
        self._positions = [0] * node.world_size
        self._rows = [len(blocks.shard(client)) for client in range(node.world_size)]
        rule = task.model.server_rule
        self._own_rule = None if rule is None else OwnServerRule(node, task, rule)
        self._has_controls = False
        self._selection_state: dict[Any, Any] | None = None

    async def run(self) -> None:
        """Update the model until the run ends, then stop the clients."""
        node, task, model = self._node, self._task, self._model
        await model.start()
        await self._workers.start(self._coded_params)
        await self._restore()
        for number in itertools.count(task.first_step):
            node.record(clients=await self._run_round(number), dropped=self._dropped)
            if not await node.checkpoint(number, [model.full_params], self._checkpoint_state()):
                break
        await self._stop_clients(number + 1)

    async def _restore(self) -> None:
        """Continue from the result of `_checkpoint_state`, in a resumed run."""
        self._snapshot = await self._aggregator.restore(self._snapshot, self._coded_params)

    def _checkpoint_state(self) -> Any:
        return self._aggregator.checkpoint_state(self._snapshot)

    @property
    def _coded_params(self) -> Any:
        """The parameters that have the shapes of an update."""
        return split_uncoded(self._task, self._model.params)[0]

    @property
    def _snapshot(self) -> Any:
        """The model's state, in a pair with each further state that the run has."""
        snapshot = self._model.snapshot
        if self._streams is not None:
            snapshot = snapshot, list(self._positions)
        if self._own_rule is not None:
            snapshot = snapshot, self._own_rule.snapshot
        if self._selection_state is not None:
            snapshot = snapshot, copy.deepcopy(self._selection_state)
        return snapshot

    @_snapshot.setter
    def _snapshot(self, saved: Any) -> None:
        if self._selection_state is not None:
            saved, state = saved
            self._selection_state = writable_copy(state)
        if self._own_rule is not None:
            saved, self._own_rule.snapshot = saved
        if self._streams is not None:
            saved, positions = saved
            self._positions = list(positions)
        self._model.snapshot = saved

    @abstractmethod
    async def _run_round(self, number: int) -> int:
        """Update the model once; return the number of client updates used."""

    @abstractmethod
    def _on_client_lost(self, client: int) -> None:
        """Record that a client and its state are lost."""

    async def _stop_clients(self, number: int) -> None:
        """Tell all clients to stop. If messages may arrive late, receive until every client has left."""
        await self._node.gather(*[self._send_request(client, None, number) for client in self._workers.present])
        if self._clients.sends_leave:
            await self._workers.drain(
                lambda client: self._node.spawn(self._send_request(client, None, number)), on_late=self._count_received
            )

    def _count_received(self, reply: Message) -> None:  # noqa: B027
        """Count the work in a reply, if clients do not learn whether their updates were used."""

    def _available_clients(self) -> list[int]:
        """Return the clients that have a batch and are not known to be lost; raise the last loss if there are none."""
        present = [client for client in self._workers.present if client not in self._without_batch]
        if not present and self._workers.last_loss is not None:
            raise self._workers.last_loss
        return present

    def _sample_clients(self, clients: Sequence[int], num: int, *stream: int) -> list[int]:
        """Sample `num` of the given clients, or all if there are fewer, in ascending order."""
        generator = rng.stream(self._task.seed, "clients", *stream)
        return sorted(int(client) for client in generator.choice(clients, min(num, len(clients)), replace=False))

    def _start_client(self, client: int, *call: Any) -> None:
        """Send a training request in the background, with the present broadcast."""
        self._node.spawn(self._send_request(client, *call, broadcast=self._own_rule and self._own_rule.broadcast))

    async def _send_request(self, client: int, *call: Any, broadcast: Any = None) -> None:
        if self._streams is not None and call[0] is not None:
            request = TrainRequest(*call)._replace(position=self._positions[client])
            self._positions[client] += self._clients.num_batches(self._task.seed, self._streams, client, request.serial)
            call = request[:-1]  # only calls from a model's own rule have a broadcast
        if broadcast is not None:
            call = tuple(TrainRequest(*call)._replace(broadcast=broadcast))
        await self._workers.send(client, call, tag=MODEL_TAG)

    async def _receive(self, timeout: float | None) -> Message | None:
        """Return the next message, or None on a timeout or the loss of a client."""
        try:
            message = await self._workers.receive(timeout)
        except RecvTimeout:
            return None
        if message is not None and message.payload is None:
            self._workers.rejoin(message.src)
        return message

    async def _decode(self, message: Message) -> TrainReply:
        """Return a client's reply, with the update decoded."""
        reply = TrainReply.from_payload(
            message.payload, has_control=self._has_controls, has_loss=self._clients.sends_loss
        )
        return reply._replace(update=await self._workers.decode(message.src, reply.update, self._coded_params))

    def _as_client_reply(self, client: int, reply: TrainReply, received: Params, staleness: int) -> ClientReply:
        update = reply.update | reply.state_change if reply.state_change else reply.update
        return ClientReply(client, self._rows[client], reply.steps or 0, staleness, update, reply.result, received)


@dataclass(frozen=True)
class RoundSettings:
    """The settings of a `fedavg` round.

    Args:
        quorum: the fraction of the sampled clients that a round needs.
        timeout: the time after which a quorum ends the round [s]; None to wait until no more updates can arrive.
        aggregation: combines the updates; None for the sample-weighted mean.
        optimizer: applies the combined update; None adds the update directly.
        has_controls: whether there are control variates.
        selection: chooses the clients; None for uniform sampling.
        drops_stragglers: whether the updates of clients that did only a part of their work are discarded.
        has_equal_weights: whether all clients count the same in a mean, and not by their samples.
    """

    quorum: float
    timeout: float | None
    aggregation: Aggregation | None
    optimizer: Optimizer | None
    has_controls: bool
    selection: ClientSelection | None
    drops_stragglers: bool
    has_equal_weights: bool = False

    def num_needed(self, num_drawn: int) -> int:
        """Return the number of clients that make a quorum; 0.28 of 25 is 7, although the float product is larger."""
        return max(1, math.ceil(round(self.quorum * num_drawn, 9)))


class FedAvgServer(FederatedServer):
    """The server of `fedavg`: all clients of a round begin with the same model.

    The server's control variate must always be the weighted mean of the clients' variates, or training would
    converge to a different point. The variate is not checkpointed, because the clients of a resumed run restart from
    zeros.
    """

    def __init__(
        self, node: Node, task: Task, clients: ClientSettings, rounds: RoundSettings, attackers: Sequence[AttackerGroup]
    ) -> None:
        super().__init__(node, task, clients, rounds.optimizer)
        self._rounds = rounds
        self._may_drop = clients.may_be_late or clients.may_be_lost or rounds.drops_stragglers
        self._aggregator = UpdateAggregator(node, task, rounds.aggregation, attackers)
        self._losses: dict[int, float] = {}
        self._selection_state = None if rounds.selection is None else rounds.selection.new_state()
        self._weights = [1] * node.world_size if rounds.has_equal_weights else task.block_weights or self._rows
        self._has_controls = rounds.has_controls
        self._control: Any = None
        self._controls: dict[int, Any] = {}  # per client, to subtract if the client is lost
        self._control_changes: list[tuple[int, float, Any]] = []  # client, sign and change

    async def _run_round(self, number: int) -> int:
        drawn = self._select_clients(number)
        control = [await self._update_control()] if self._has_controls else []
        for client in drawn:
            self._start_client(client, self._model.params, number, *control)
        needed = self._num_needed(len(drawn))
        replies = await self._collect_replies(set(drawn), needed, number)
        if len(replies) < needed:
            return 0
        used = [client for client in sorted(replies) if not self._is_dropped(client, number)]
        self._dropped += len(replies) - len(used)
        self._count_used(used, number)
        sent = await self._aggregator.apply_attacks(used, [replies[client].update for client in used], number)
        forged = {client: replies[client]._replace(update=update) for client, update in zip(used, sent, strict=True)}
        await self._apply_replies(forged, number)
        return len(used)

    def _count_received(self, reply: Message) -> None:
        if self._may_drop:
            work = self._clients.work_done(self._task.seed, reply.src, reply.payload[0])
            self._node.count_work(reply.src, received=work)

    def _count_used(self, used: Sequence[int], number: int) -> None:
        if self._may_drop:
            for client in used:
                self._node.count_work(client, used=self._clients.work_done(self._task.seed, client, number))

    def _num_needed(self, num_drawn: int) -> int:
        """Return the number of updates to await beyond the timeout; a round with fewer changes nothing."""
        return self._rounds.num_needed(num_drawn)

    async def _apply_replies(self, replies: Mapping[int, TrainReply], number: int) -> None:
        """Move the model by the replies of a round, by client, if there are any."""
        if not replies:
            return
        if self._own_rule is not None:
            given = [self._as_client_reply(client, reply, self._model.params, 0) for client, reply in replies.items()]
            await self._model.move_to(await self._own_rule.next_params(self._model.params, given, number))
            return
        weights = [self._weights[client] for client in replies]
        change = await self._aggregator.combine(weights, [reply.update for reply in replies.values()], number)
        if states := [reply.state_change for reply in replies.values() if reply.state_change]:
            total = sum(weights)
            change = change | await self._node.compute(
                self._task.weighted_sum, [num / total for num in weights], states
            )
        await self._model.apply_update(change)

    def _select_clients(self, number: int) -> list[int]:
        """Return the clients of a round, in ascending order."""
        num, selection = self._clients.num_active(self._node.world_size), self._rounds.selection
        if selection is None:
            return self._sample_clients(self._available_clients(), num, number)
        candidates = Candidates(number, self._available_clients(), self._rows, self._losses, self._selection_state)
        return selection.chosen(candidates, num, rng.stream(self._task.seed, "clients", number), self._task.seed)

    def _is_dropped(self, client: int, number: int) -> bool:
        """Whether a client's update is discarded because the client is a straggler in this round."""
        clients = self._clients
        return self._rounds.drops_stragglers and clients.work_done(self._task.seed, client, number) < clients.full_work

    async def _collect_replies(self, awaited: set[int], needed: int, number: int) -> dict[int, TrainReply]:
        """Return the replies of a round by client. `awaited` holds the clients that have not replied."""
        node, timeout = self._node, self._rounds.timeout
        deadline = math.inf if timeout is None else node.now + timeout
        replies: dict[int, TrainReply] = {}
        while awaited and (node.now < deadline or len(replies) < needed):
            message = await self._receive(deadline - node.now if node.now < deadline < math.inf else None)
            if message is not None and message.payload is not None:
                reply = await self._decode(message)
                self._count_received(message)
                if self._has_controls:
                    await self._record_control_change(message.src, reply.control_change)
                if self._clients.sends_loss:
                    self._losses[message.src] = float(await node.read(reply.loss))
                if reply.serial == number:
                    replies[message.src] = reply
                    awaited.discard(message.src)
                else:
                    self._dropped += 1
            awaited -= self._workers.lost
        return replies

    async def _record_control_change(self, client: int, change: PyTree) -> None:
        """Record a change in a client's control variate, whether or not the client's update is used."""
        self._control_changes.append((client, 1.0, change))
        if self._clients.may_be_lost:
            known = self._controls.get(client)
            self._controls[client] = change if known is None else await self._node.compute(ADD_CHANGE, known, change)

    def _on_client_lost(self, client: int) -> None:
        if client in self._controls:
            self._control_changes.append((client, -1.0, self._controls.pop(client)))

    async def _update_control(self) -> Any:
        """Apply pending changes in rank order, so that timing has no effect; return the control variate."""
        if self._control is None:
            self._control = await self._node.compute(ZEROS, self._model.params)
        total = sum(self._weights) - sum(self._weights[client] for client in self._without_batch)
        for client, sign, change in sorted(self._control_changes, key=lambda entry: entry[0]):
            weights = [1.0, sign * self._weights[client] / total]
            self._control = await self._node.compute(self._task.weighted_sum, weights, [self._control, change])
        self._control_changes.clear()
        return self._control
