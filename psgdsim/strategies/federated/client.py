"""The settings of federated clients, and the server's training requests."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from statistics import fmean
from typing import Any, Final, NamedTuple

from psgdsim.base import rng
from psgdsim.base.errors import PeerLost
from psgdsim.base.lazy import np
from psgdsim.base.types import Params
from psgdsim.core.task import Task
from psgdsim.data.blocks.stream_order import StreamOrder
from psgdsim.strategies.common.peer_loss import ToleratedErrors
from psgdsim.strategies.federated.sharing import ParameterSharing

MODEL_TAG: Final = "model"
"""The tag of the server's calls: the first two or more fields of a `TrainRequest`."""


class TrainRequest(NamedTuple):
    """A training request from the server to a client.

    Attributes:
        params: the shared parameters of the model; None if the run is over.
        number: the round.
        control: the server's control variate, c in SCAFFOLD; None if unused.
        turn: the number of calls to this client so far, if a client can be called more than once per round.
        staleness: with `turn`, the staleness of the client's last update; None if the update was not used.
        position: with streams, the number of batches in this client's earlier calls.
        broadcast: the bytes from a model's own server rule; None without such a rule.
    """

    params: Params
    number: int
    control: Any = None
    turn: int | None = None
    staleness: int | None = None
    position: int | None = None
    broadcast: Any = None

    @property
    def serial(self) -> int:
        """A number, unique among this client's calls, that determines the sample order and the random keys."""
        return self.number if self.turn is None else self.turn


class TrainReply(NamedTuple):
    """A client's answer to a `TrainRequest`; a field that the strategy does not use is None, and is not sent.

    Attributes:
        serial: as in the request.
        update: the encoded update.
        control_change: the change in the client's control variate.
        loss: the training loss, for a selection that needs it.
        state_change: the change in the model's state, if that is sent uncoded.
        steps: the number of batches taken, for a model's own server rule.
        result: as in `ClientReply`, for such a rule.
    """

    serial: int
    update: Any
    control_change: Any = None
    loss: Any = None
    state_change: Any = None
    steps: int | None = None
    result: Any = None

    def to_payload(self) -> tuple[Any, ...]:
        """Return the message: two to four fields in order, and then any others in a dict."""
        in_order = [value for value in (self.control_change, self.loss) if value is not None]
        named = {name: value for name in self._fields[4:] if (value := getattr(self, name)) is not None}
        return self.serial, self.update, *in_order, *([named] if named else [])

    @classmethod
    def from_payload(cls, payload: Sequence[Any], *, has_control: bool, has_loss: bool) -> TrainReply:
        """Read the result of `to_payload`."""
        serial, update, *rest = payload
        control_change = rest.pop(0) if has_control else None
        loss = rest.pop(0) if has_loss else None
        return cls(serial, update, control_change, loss, **(rest[0] if rest else {}))


@dataclass(frozen=True)
class ClientSettings:
    """The settings of the clients.

    Args:
        fraction: the fraction of clients that train at a time.
        local_epochs: epochs over a client's samples per call.
        is_full_batch: whether a client uses all its samples as one batch.
        proximal: strength of the proximal term towards the server's model.
        may_be_lost: whether the run continues after losing a client.
        may_be_late: whether an update may arrive after its round.
        local_steps: steps per call, instead of `local_epochs`; or None.
        stragglers: the probability that a client does only a part of the epochs or steps.
        sharing: the parameters that are exchanged with the server.
        sends_loss: whether a reply ends with the client's training loss.
        drop_last: whether an epoch leaves out a last batch that is not full; the data set can ask for that too.
        rounds_down: whether the number of active clients is rounded down, and not to the nearest.
        min_active: the least number of active clients.
    """

    fraction: float
    local_epochs: int
    is_full_batch: bool
    proximal: float
    may_be_lost: bool
    may_be_late: bool
    local_steps: int | None = None
    stragglers: float = 0.0
    sharing: ParameterSharing = field(default_factory=ParameterSharing)
    sends_loss: bool = False
    drop_last: bool = False
    rounds_down: bool = False
    min_active: int = 1

    @property
    def full_work(self) -> int:
        """The number of local steps or epochs in a complete call."""
        return self.local_steps or self.local_epochs

    def work_done(self, seed: int, client: int, serial: int) -> int:
        """Return the number of local steps or epochs that a client does in a call."""
        if self.stragglers and (generator := rng.stream(seed, "straggler", client, serial)).random() < self.stragglers:
            return int(generator.integers(1, self.full_work))
        return self.full_work

    @property
    def tolerated(self) -> ToleratedErrors:
        """The errors that do not end the run."""
        return (PeerLost,) if self.may_be_lost else ()

    @property
    def sends_leave(self) -> bool:
        """Whether clients send a leave message, because updates may be late or clients may rejoin after the end."""
        return self.may_be_late or self.may_be_lost

    @property
    def idle_keys(self) -> dict[str, str]:
        """The keys that have no effect with these settings, for `Needs.idle_keys`."""
        return {"drop_last": "with full_batch"} if self.is_full_batch else {}

    def num_active(self, world_size: int) -> int:
        """Return the number of clients that train at a time."""
        share = self.fraction * world_size
        return min(world_size, max(self.min_active, int(share) if self.rounds_down else round(share)))

    def epoch_sizes(self, task: Task, world_size: int, client: int) -> tuple[int, int]:
        """Return a client's batch size and samples per epoch; a client with 0 samples is never called."""
        samples = len(task.blocks(world_size).shard(client))
        per_client, extra = divmod(task.global_rows, world_size)
        batch = samples if self.is_full_batch else per_client + (client < extra)
        return batch, samples - samples % batch if self.drop_last or task.dataset.drop_last else samples

    def epochs(self, task: Task, world_size: int, num_calls: float) -> float:
        """Return the passes over all training samples that `num_calls` calls of random clients make, on average."""
        if isinstance(order := task.blocks(world_size), StreamOrder):
            per_call = order.batch_size / task.dataset.epoch_samples if self.local_steps else 1 / world_size
        else:
            sizes = [self.epoch_sizes(task, world_size, client) for client in range(world_size)]
            batches = [(samples, -(-samples // batch)) for batch, samples in sizes if samples]
            shares = [samples / num if self.local_steps else samples for samples, num in batches]
            per_call = fmean(shares) / sum(samples for samples, _ in batches) if batches else 1
        return num_calls * per_call * self.full_work * (1 - self.stragglers / 2)

    def batch_sizes(self, task: Task, world_size: int) -> list[list[int]]:
        """Return the possible batch sizes of each client."""
        if isinstance(order := task.blocks(world_size), StreamOrder):
            self._check_streams(task, order)
            return [_stream_batch_sizes(order, client) for client in range(world_size)]

        def sizes(batch: int, samples: int) -> list[int]:
            num_full, rest = divmod(samples, batch)
            reaches_rest = rest > 0 and (self.local_steps is None or self.local_steps > num_full)
            full = [batch] if num_full > 0 else []
            return [*full, rest] if reaches_rest else full

        return [sizes(*self.epoch_sizes(task, world_size, client)) for client in range(world_size)]

    def batches(
        self, task: Task, world_size: int, client: int, serial: int, position: int | None = None
    ) -> list[tuple[int, np.ndarray]]:
        """Return the epoch and the sample ids of each local step of a call.

        Args:
            task: the training task.
            world_size: the number of clients.
            client: the client's rank.
            serial: as in `TrainRequest`.
            position: as in `TrainRequest`; None for a client that has done a complete call for every earlier serial.
        """
        if isinstance(streams := task.blocks(world_size), StreamOrder):
            return self._stream_batches(task.seed, streams, client, serial, position)
        shard = task.blocks(world_size).shard(client)
        batch, samples = self.epoch_sizes(task, world_size, client)
        work = self.work_done(task.seed, client, serial)
        num_steps = work if self.local_steps else work * -(-samples // batch)

        def endless() -> Iterator[tuple[int, np.ndarray]]:
            for epoch in itertools.count((serial - 1) * self.full_work):
                order = rng.stream(task.seed, "local epoch", client, epoch).permutation(shard)
                for start in range(0, samples, batch):
                    yield epoch, order[start : start + batch]

        return list(itertools.islice(endless(), num_steps))

    def _stream_batches(
        self, seed: int, streams: StreamOrder, client: int, serial: int, position: int | None
    ) -> list[tuple[int, np.ndarray]]:
        length = streams.lengths[client]
        first = (serial - 1) * self._work_to_batches(streams, client, self.full_work) if position is None else position
        positions = range(first, first + self.num_batches(seed, streams, client, serial))
        return [(index // length.batches if length else 0, streams.batch(client, index)) for index in positions]

    def num_batches(self, seed: int, streams: StreamOrder, client: int, serial: int) -> int:
        """Return the number of batches that a call takes from a client's stream."""
        return self._work_to_batches(streams, client, self.work_done(seed, client, serial))

    def _work_to_batches(self, streams: StreamOrder, client: int, work: int) -> int:
        length = streams.lengths[client]
        return work if self.local_steps or length is None else work * length.batches

    def _check_streams(self, task: Task, streams: StreamOrder) -> None:
        """Raise `ValueError` for a setting that has no meaning with streams."""
        if self.local_steps is None and streams.num_samples is None:
            raise ValueError(
                "strategy.local_epochs: expected streams with a length, such as DataLoaders; these may be endless. "
                "Set the batches per round instead, such as strategy.local_steps: 10"
            )
        if self.is_full_batch:
            raise ValueError("strategy.full_batch: expected false with streams, whose batches cannot be joined")
        if self.drop_last:
            raise ValueError("strategy.drop_last: expected false with streams; give it to the DataLoader or from_torch")
        if task.accumulation > 1:
            raise ValueError("strategy.accumulation: expected 1 for clients with streams, whose batches cannot be cut")


def _stream_batch_sizes(streams: StreamOrder, client: int) -> list[int]:
    length = streams.lengths[client]
    if length is None:
        return [streams.batch_size]
    sizes = [streams.batch_size] if length.batches > 1 else []
    if length.batches > 0:
        sizes.append(length.last_batch_size)
    return list(dict.fromkeys(sizes))
