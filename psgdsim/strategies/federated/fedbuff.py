"""Asynchronous federated learning (FedBuff, FedAsync): whenever one client finishes, another starts."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated, Any

from pydantic import Field

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import NonNegative, Share
from psgdsim.core.node import Node
from psgdsim.core.optimizers import Optimizer
from psgdsim.core.task import Task
from psgdsim.data.blocks.weights import correction_factors
from psgdsim.models.base import ClientReply
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Updates
from psgdsim.strategies.common.peer_loss import FailOrDrop
from psgdsim.strategies.common.positions import DataPositions
from psgdsim.strategies.federated.client import ClientSettings, TrainReply, TrainRequest
from psgdsim.strategies.federated.fedavg import LocalEpochs, check_local_work, federated_strategy
from psgdsim.strategies.federated.local_steps import ADD_CORRECTION
from psgdsim.strategies.federated.server import FederatedServer
from psgdsim.strategies.other_names import CLIENT_ALIASES, SERVER_OPTIMIZER_ALIASES

Staleness = Annotated[int, Field(ge=0)]
LocalSteps = Annotated[int, Field(ge=1, le=1_000_000)]


@register_strategy("fedbuff")
@also_called(keys={**CLIENT_ALIASES, **SERVER_OPTIMIZER_ALIASES, "K buffer": "buffer_size"})
def fedbuff(
    client_fraction: Share = 0.5,
    local_epochs: LocalEpochs = 1,
    buffer_size: Annotated[int, Field(ge=1, le=100_000)] = 10,
    *,
    staleness_decay: NonNegative = 0.5,
    max_staleness: Staleness | None = None,
    server_optimizer: Optimizer | None = None,
    proximal: NonNegative = 0.0,
    full_batch: bool = False,
    on_peer_loss: FailOrDrop = "fail",
    drop_last: bool = False,
    local_steps: LocalSteps | None = None,
    weighted: bool = True,
) -> Strategy:
    """Keep some clients training at all times, and apply their changes whenever a buffer is full: FedBuff.

    M = max(1, round(C N)) of the N clients train at a time, as in `fedavg`. When a client has sent its update d, the
    server samples an idle client and sends it the current w. With K updates in the buffer, `w <- w + (1 / K) sum (1 +
    tau)^-a d`, where the staleness tau is the number of changes to w since the client received the model. The mean
    staleness is (M - 1) / K.

    A step of the server is one change of w; its row in `steps.csv` has the mean `staleness`, and how many updates were
    `dropped` so far. A client has a row for each update that was used.

    Bytes per step: 2 K m.

    Source: Nguyen et al., "Federated Learning with Buffered Asynchronous Aggregation", AISTATS 2022, arXiv 2106.06639.

    Note:
        A fast client may appear in a buffer more than once. The authors' FLSim sums the updates, so FLSim's learning
        rate is the `server_optimizer` learning rate divided by K.

    Args:
        client_fraction: share of the clients that trains at a time, C.
        local_epochs: epochs over a client's samples per update.
        buffer_size: changes per step, K.
        staleness_decay: a; with 0, old changes count as much as new ones.
        max_staleness: staler changes are dropped; null for no limit.
        server_optimizer: as in `fedavg`.
        proximal: as in `fedavg`.
        full_batch: as in `fedavg`.
        on_peer_loss: `fail`, losing a client ends the run; `drop`, another one takes its place.
        drop_last: as in `fedavg`.
        local_steps: batches per update, instead of `local_epochs`.
        weighted: whether an update is multiplied by its client's samples over the mean of all clients, as with FLSim's
            `LinearExampleWeight`; in the paper, all clients count the same.
    """
    check_local_work(local_epochs, local_steps, default_epochs=1)
    clients = ClientSettings(
        client_fraction, local_epochs, full_batch, proximal, on_peer_loss == "drop", may_be_late=True
    )
    clients = replace(clients, drop_last=drop_last, local_steps=local_steps)
    buffer = _BufferSettings(buffer_size, lambda tau: (1 + tau) ** -staleness_decay, max_staleness, server_optimizer)
    strategy = _buffered_strategy(clients, replace(buffer, is_weighted=weighted))
    updates = replace(strategy.updates, no_rule_reason=None, keys_of_mean=("staleness_decay", "weighted"))
    return replace(strategy, updates=updates)


@register_strategy("fedasync")
@also_called(keys={**CLIENT_ALIASES, "alpha": "mixing"})
def fedasync(
    client_fraction: Share = 0.5,
    local_epochs: LocalEpochs = 1,
    mixing: Share = 0.6,
    *,
    staleness_decay: NonNegative = 0.5,
    hinge: Staleness | None = None,
    max_staleness: Staleness | None = None,
    proximal: NonNegative = 0.0,
    full_batch: bool = False,
    on_peer_loss: FailOrDrop = "fail",
    drop_last: bool = False,
    local_steps: LocalSteps | None = None,
    weighted: bool = True,
) -> Strategy:
    """Keep some clients training at all times, and mix each model into the server's on arrival: FedAsync.

    Clients are called as in `fedbuff`. For a client's model w_k of staleness tau,
    `w <- (1 - alpha s) w + alpha s w_k`, with s = (1 + tau)^-a; or with `hinge`, s = 1 / (1 + a max(0, tau - b)). That
    is a step of the server.

    Bytes per step: 2 m.

    Source: Xie, Koyejo and Gupta, "Asynchronous Federated Optimization", arXiv 1903.03934.

    Note:
        A client sends the encoded model change; the server stores the model that each active client began with.

    Args:
        client_fraction: share of the clients that trains at a time.
        local_epochs: epochs over a client's samples per update.
        mixing: weight of a model that is not stale, alpha.
        staleness_decay: a; with 0, old models count as much as new ones.
        hinge: staleness up to which a model has its full weight, b; null for the polynomial.
        max_staleness: staler models are dropped; null for no limit.
        proximal: as in `fedavg`; the `rho` of the authors' code is this times the learning rate.
        full_batch: as in `fedavg`.
        on_peer_loss: as in `fedbuff`.
        drop_last: as in `fedavg`.
        local_steps: batches per update, instead of `local_epochs`.
        weighted: as in `fedbuff`; a model's weight is then at most 1.
    """

    def weight(tau: float) -> float:
        if hinge is None:
            return float(mixing * (1 + tau) ** -staleness_decay)
        return mixing / (1 + staleness_decay * max(0, tau - hinge))

    check_local_work(local_epochs, local_steps, default_epochs=1)
    clients = ClientSettings(
        client_fraction, local_epochs, full_batch, proximal, on_peer_loss == "drop", may_be_late=True
    )
    clients = replace(clients, drop_last=drop_last, local_steps=local_steps)
    buffer = _BufferSettings(1, weight, max_staleness, mixes_models=True, is_weighted=weighted)
    return _buffered_strategy(clients, buffer)


def _buffered_strategy(clients: ClientSettings, buffer: _BufferSettings) -> Strategy:
    strategy = federated_strategy(clients, lambda node, task: _BufferServer(node, task, clients, buffer).run())
    steps = replace(
        strategy.steps,
        epochs=partial(clients.epochs, num_calls=buffer.size),
        num_updates=lambda size: size / buffer.size,
        mean_weight=buffer.mean_weight,
    )
    return replace(strategy, steps=steps, updates=Updates(weighting="mean" if buffer.is_weighted else "equal"))


@dataclass(frozen=True)
class _BufferSettings:
    """The settings of one server step.

    Args:
        size: the number of updates per step.
        weight: `(staleness) -> weight` of an update.
        max_staleness: staler updates are dropped; None for no limit.
        optimizer: applies the mean update; None adds the update directly.
        mixes_models: whether an update is taken relative to the current model instead of the model that the client
            received.
        is_weighted: whether an update counts by its client's number of samples.
    """

    size: int
    weight: Callable[[float], float]
    max_staleness: int | None
    optimizer: Optimizer | None = None
    mixes_models: bool = False
    is_weighted: bool = False

    def mean_weight(self, shares: Mapping[float, float]) -> float:
        """Return `Steps.mean_weight`."""
        weights = {tau: share * self.weight(tau) for tau, share in shares.items()}
        if not self.mixes_models:
            return sum(weights.values())
        # A stale model also takes back a share of each change that it has missed.
        taken_back = sum(tau * weight for tau, weight in weights.items())
        return sum(weights.values()) / (1 + taken_back)


class _BufferServer(FederatedServer):
    """A server that waits for no client in particular."""

    def __init__(self, node: Node, task: Task, clients: ClientSettings, buffer: _BufferSettings) -> None:
        super().__init__(node, task, clients, buffer.optimizer)
        self._buffer = buffer
        self._factors = task.block_weights and correction_factors(task.block_weights, [1] * node.world_size)
        self._active: dict[int, TrainRequest] = {}
        self._turns = DataPositions(node.world_size)
        self._staleness: dict[int, int] = {}  # of used updates, until reported to their clients
        self._draws = itertools.count(1)

    async def _restore(self) -> None:
        saved = await self._aggregator.restore(self._turns.beside(self._snapshot), self._coded_params)
        self._snapshot = self._turns.take_from(saved)
        self._draws = itertools.count(sum(self._turns.counts) + 1)  # each earlier draw has called a client

    def _checkpoint_state(self) -> Any:
        return self._aggregator.checkpoint_state(self._turns.beside(self._snapshot))

    async def _run_round(self, number: int) -> int:
        node, buffer = self._node, self._buffer
        replies: list[ClientReply] = []
        while len(replies) < buffer.size:
            client, call, reply = await self._next_reply(number)
            if buffer.max_staleness is not None and number - call.number > buffer.max_staleness:
                self._dropped += 1
                continue
            if buffer.mixes_models:
                update = await node.compute(ADD_CORRECTION, reply.update, 1.0, call.params, self._model.params)
                reply = reply._replace(update=update)
            self._staleness[client] = number - call.number
            replies.append(self._as_client_reply(client, reply, call.params, self._staleness[client]))
        await self._apply_buffer(replies, number)
        node.record(staleness=sum(reply.staleness for reply in replies) / buffer.size)
        return buffer.size

    async def _apply_buffer(self, replies: Sequence[ClientReply], number: int) -> None:
        if self._own_rule is not None:
            await self._model.move_to(await self._own_rule.next_params(self._model.params, replies, number))
            return
        weights = [self._weight(reply) for reply in replies]
        updates = [reply.update for reply in replies]
        await self._model.apply_update(await self._node.compute(self._task.weighted_sum, weights, updates))

    def _weight(self, reply: ClientReply) -> float:
        buffer = self._buffer
        weight = buffer.weight(reply.staleness) / buffer.size
        if self._factors:
            weight *= self._factors[reply.rank]
        return min(weight, 1.0) if buffer.mixes_models else weight

    async def _next_reply(self, number: int) -> tuple[int, TrainRequest, TrainReply]:
        """Return the next reply, after its client and its request."""
        while True:
            self._start_idle_clients(number)
            message = await self._receive(None)
            if message is None or message.payload is None:
                continue
            reply, call = await self._decode(message), self._active.get(message.src)
            if call is not None and call.serial == reply.serial:
                return message.src, self._active.pop(message.src), reply
            self._dropped += 1  # the client was declared lost after this call

    def _start_idle_clients(self, number: int) -> None:
        """Start idle clients until enough are training."""
        missing = self._clients.num_active(self._node.world_size) - len(self._active)
        idle = [client for client in self._available_clients() if client not in self._active] if missing else []
        if not idle:
            return
        for client in self._sample_clients(idle, missing, number, next(self._draws)):
            self._turns.counts[client] += 1
            call = self._active[client] = TrainRequest(self._model.params, number, turn=self._turns.counts[client])
            self._start_client(client, *call)

    async def _send_request(self, client: int, *call: Any, broadcast: Any = None) -> None:
        request = TrainRequest(*call)._replace(staleness=self._staleness.pop(client, None))
        # Only calls with streams have a position, and only those from a model's own rule a broadcast.
        await super()._send_request(client, *request[:-2], broadcast=broadcast)

    def _on_client_lost(self, client: int) -> None:
        self._active.pop(client, None)
