"""A server's view of the workers: lost workers, per-worker decoders, and the shutdown."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any, Final

from psgdsim.base.errors import PeerLost
from psgdsim.base.types import Payload, PyTree
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Message, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Program, Strategy
from psgdsim.strategies.capabilities import Recovery
from psgdsim.strategies.common.peer_loss import ToleratedErrors

PUSH_TAG: Final = "push"
"""The tag of all messages from workers to their server."""

LEAVE: Final = ()
"""The last message of a worker, sent in reply to the stop message."""


def single_server_strategy(
    worker: Program,
    server: Program,
    check: Callable[[int, Codec], None],
    tolerated: ToleratedErrors = (),
    **declared: Any,
) -> Strategy:
    """Return a strategy in which one server leads. `declared` holds further `Strategy` arguments."""

    async def work(node: Node, task: Task) -> None:
        with contextlib.suppress(*tolerated):  # a worker exits when the server is lost
            await worker(node, task)

    declared = {"recovery": Recovery(survives_loss=bool(tolerated)), **declared}
    return Strategy(work, check, server=server, num_servers=1, is_lock_step=False, **declared)


class WorkerRoster:
    """One server's record of its workers, with a decoder for each worker.

    Args:
        task: the training task, whose codec the workers use.
        on_loss: called by `receive` when a worker is lost; may raise the error to end the run.
        ranks: the workers that talk to this server; None for all.

    Attributes:
        lost: the workers that are known to be lost and have not rejoined.
        joined: the workers that have announced themselves, and have not been lost since.
        last_loss: the latest tolerated error, if any.
        initial_decoder: the state of a decoder that has decoded nothing.
    """

    def __init__(
        self,
        node: Node,
        task: Task,
        tolerated: ToleratedErrors = (),
        on_loss: Callable[[PeerLost], None] = lambda _: None,
        ranks: range | None = None,
    ) -> None:
        self._node, self._task, self._tolerated, self._on_loss = node, task, tolerated, on_loss
        self.ranks = ranks or range(node.world_size)
        self.lost, self.joined = set[int](), set[int]()
        self.last_loss: PeerLost | None = None
        self.initial_decoder: Any = None
        self._decoders: dict[int, Any] = {}

    @property
    def present(self) -> list[int]:
        """The workers that are not known to be lost, ascending."""
        return [worker for worker in self.ranks if worker not in self.lost]

    @property
    def num_present(self) -> int:
        """The number of workers that are not known to be lost."""
        return len(self.ranks) - len(self.lost)

    def require_any(self) -> None:
        """Raise the last loss if no worker is left."""
        if self.last_loss is not None and not self.num_present:
            raise self.last_loss

    async def start(self, like: PyTree) -> None:
        """Set up the decoders for updates shaped like `like`."""
        self.initial_decoder = await self._node.compute(self._task.init_codec, like)

    async def decode(self, worker: int, payload: Payload, like: PyTree) -> Any:
        """Decode an update. Late updates must be decoded too, because the worker's encoder counts them as sent."""
        decoder = self._decoders.get(worker, self.initial_decoder)
        update, self._decoders[worker] = await self._node.compute(self._task.decode, payload, decoder, like)
        return update

    def reset_decoder(self, worker: int) -> None:
        """Discard a worker's decoder state, because a restart discards the worker's encoder state."""
        self._decoders.pop(worker, None)

    def rejoin(self, worker: int) -> None:
        """Record that a worker has started, or started again."""
        self.lost.discard(worker)
        self.joined.add(worker)
        self.reset_decoder(worker)

    async def send(self, worker: int, payload: Payload, *, tag: str) -> None:
        """Send a message. A tolerated loss is ignored here, because `receive` also detects the loss."""
        with contextlib.suppress(*self._tolerated):
            await self._node.send(worker, payload, tag=tag)

    async def receive(self, timeout: float | None = None) -> Message | None:
        """Return the next message, or None after a tolerated loss.

        Raises:
            RecvTimeout: neither happened within `timeout` seconds.
        """
        try:
            return await self._node.recv(tag=PUSH_TAG, timeout=timeout)
        except self._tolerated as error:
            self.lost.add(error.peer)
            self.joined.discard(error.peer)
            self.last_loss = error
            self._on_loss(error)
            return None

    async def drain(
        self,
        stop: Callable[[int], object] = lambda _: None,
        *,
        hello: Any = None,
        leave: Any = LEAVE,
        on_late: Callable[[Message], object] = lambda _: None,
    ) -> None:
        """Discard late messages until every worker has left or is lost.

        Args:
            stop: tells a worker to stop that restarts meanwhile.
            hello: the payload with which a worker announces itself.
            leave: the payload of a worker's last message.
            on_late: is called with every other message.
        """
        remaining = set(self.present)
        while remaining:
            try:
                message = await self._node.recv(tag=PUSH_TAG)
            except self._tolerated as error:
                remaining.discard(error.peer)
                continue
            if message.payload == hello:
                remaining.add(message.src)
                stop(message.src)
            elif message.payload == leave:
                remaining.discard(message.src)
            else:
                on_late(message)
