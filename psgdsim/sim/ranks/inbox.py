"""A simulated rank's incoming messages: the order of delivery, and the pending receives."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Hashable, Sequence
from dataclasses import dataclass

import simpy

from psgdsim.base.errors import PeerLost, RecvTimeout
from psgdsim.core.mailbox import Mailbox, PeerLoss, PendingReceive
from psgdsim.core.node import ANY, Message, snapshot
from psgdsim.sim.clock import ImmediateEvent
from psgdsim.sim.ranks.coroutines import wait


@dataclass(eq=False, slots=True)
class _PendingMessage:
    """A message that was sent and has not been delivered."""

    message: Message
    stream: deque[_PendingMessage]
    is_shared: bool
    has_arrived: bool = False


class OrderedInbox(Mailbox):
    """A mailbox that delivers each sender's messages in send order, like one TCP connection.

    The network lets a small message overtake a large one; the mailbox holds the small message back until the large
    message arrives.
    """

    def __init__(self, env: simpy.Environment, rank: int) -> None:
        super().__init__()
        self._env = env
        self._rank = rank
        self._streams: dict[tuple[int, Hashable], deque[_PendingMessage]] = defaultdict(deque)
        self._pending: dict[int, _PendingMessage] = {}  # by the identity of their messages
        self._signals: dict[PendingReceive, ImmediateEvent] = {}
        self._timed_waiters: set[PendingReceive] = set()

    @property
    def in_flight(self) -> list[Message]:
        """The messages that were sent but not yet delivered."""
        return [pending.message for pending in self._pending.values()]

    @property
    def has_timeouts(self) -> bool:
        """Whether a waiting receive has a timeout, and so ends even without a message."""
        return bool(self._timed_waiters)

    def expect(self, message: Message, stream: Hashable, *, is_shared: bool = False) -> None:
        """Record that a message has been sent, after the sender's earlier messages in the same stream.

        `is_shared` means that other ranks receive the same object.
        """
        queue = self._streams[message.src, stream]
        pending = _PendingMessage(message, queue, is_shared)
        self._pending[id(message)] = pending
        queue.append(pending)

    def put(self, message: Message) -> None:
        """Deliver a message in new containers, then any held behind it; or hold it until earlier messages arrive."""
        pending = self._pending.get(id(message))
        if pending is None:
            super().put(_copy_message(message))
            return
        pending.has_arrived = True
        while pending.stream and pending.stream[0].has_arrived:
            first = pending.stream.popleft()
            del self._pending[id(first.message)]
            super().put(_copy_message(first.message) if first.is_shared else first.message)

    async def wait_for_message(self, src: int | None, tag: str, timeout: float | None) -> Message:
        """Wait for a message that has not come yet.

        Raises:
            PeerLost: the sender is lost meanwhile.
            RecvTimeout: `timeout` [s] passes first.
        """
        arrived = ImmediateEvent(self._env)
        waiter = PendingReceive(src, tag, arrived.fire)
        self.wait(waiter)
        self._signals[waiter] = arrived
        if timeout is not None:
            self._timed_waiters.add(waiter)
            self._env.timeout(timeout).callbacks.append(lambda _: self._expire_receive(waiter, arrived))
        try:
            message: Message | None = await wait(arrived)
        except GeneratorExit:
            # Each loss is reported to one receive from any rank. This receive was cancelled before it saw the loss.
            if arrived.triggered and src is ANY and isinstance(arrived.value, PeerLost):
                lost = arrived.value
                self._fail_waiters(self.deliver_loss(PeerLoss(lost.peer, lost.cause)), lost)
            raise
        finally:
            self.cancel(waiter)
            self._timed_waiters.discard(waiter)
            del self._signals[waiter]
        if message is None:
            sender = "any rank" if src is ANY else src
            raise RecvTimeout(self._rank, sender, tag, timeout or 0.0)
        return message

    def _expire_receive(self, waiter: PendingReceive, arrived: ImmediateEvent) -> None:
        """End a receive whose time is up, unless a message has come at this very instant."""
        if not arrived.triggered:
            self.cancel(waiter)
            arrived.fire(None)

    def forget(self, src: int) -> None:
        """Drop the pending messages of a lost rank, including messages held back behind a lost message."""
        for key in [key for key in self._streams if key[0] == src]:
            for pending in self._streams.pop(key):
                del self._pending[id(pending.message)]

    def fail_receives(self, peer: int, cause: str) -> None:
        """Fail the receives that wait for a peer that is gone."""
        self._fail_waiters(self.record_loss(PeerLoss(peer, cause)), PeerLost(self._rank, peer, cause))

    def _fail_waiters(self, waiters: Sequence[PendingReceive], error: PeerLost) -> None:
        for waiter in waiters:
            arrived = self._signals[waiter]
            arrived.fail(error)
            arrived.defused = True  # the receive may be cancelled before it sees this


def _copy_message(message: Message) -> Message:
    return Message(message.src, message.tag, snapshot(message.payload))
