"""A simulated rank's incoming messages: the order of delivery, and the pending receives."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from typing import cast

from psgdsim.base.errors import PeerLost
from psgdsim.core.mailbox import Mailbox, PeerLoss, PendingReceive
from psgdsim.core.node import ANY, Message, snapshot
from psgdsim.sim.clock import ImmediateEvent, VirtualClock


class SimReceive(ImmediateEvent, PendingReceive):
    """A pending receive, as the event that brings the message; or None, if the receive's time is up."""

    wake = ImmediateEvent.fire

    def __init__(self, env: VirtualClock, src: int | None, tag: str, timeout: float | None) -> None:
        self.env = env
        self.callbacks = []
        self.src = src
        self.tag = tag
        self.timeout = timeout


class OrderedInbox(Mailbox):
    """A mailbox that delivers each sender's messages in send order, like one TCP connection.

    The network lets a small message overtake a large one; the mailbox holds the small message back until the large
    message arrives. A sender's multicasts are a stream of their own.
    """

    def __init__(self, env: VirtualClock, rank: int) -> None:
        super().__init__()
        self._env = env
        self._rank = rank
        # The messages that were sent and not yet delivered, by sender.
        self.sends: dict[int, deque[Message]] = defaultdict(deque)
        self.multicasts: dict[int, deque[Message]] = defaultdict(deque)
        self._held: set[int] = set()  # the identities of those that have arrived

    @property
    def in_flight(self) -> list[Message]:
        """The messages that were sent but not yet delivered."""
        return [message for stream in (*self.sends.values(), *self.multicasts.values()) for message in stream]

    @property
    def has_timeouts(self) -> bool:
        """Whether a waiting receive has a timeout, and so ends even without a message."""
        return any(cast(SimReceive, receive).timeout is not None for receive in self._waiters)

    def put(self, message: Message) -> None:
        """Deliver a message, and then any held behind it; or hold it until earlier messages arrive."""
        sends = self.sends[message.src]
        if sends and sends[0] is message and not self._held:
            super().put(sends.popleft())
            return
        for stream in (sends, self.multicasts[message.src]):
            if any(expected is message for expected in stream):
                self._held.add(id(message))
                self._deliver_held(stream, is_shared=stream is not sends)
                return
        super().put(_copy_message(message))

    def _deliver_held(self, stream: deque[Message], *, is_shared: bool) -> None:
        while stream and id(stream[0]) in self._held:
            first = stream.popleft()
            self._held.remove(id(first))
            super().put(_copy_message(first) if is_shared else first)

    def begin_receive(self, src: int | None, tag: str, timeout: float | None) -> SimReceive:
        """Add a receive for a message that has not come yet; the caller must `cancel` it once it has ended."""
        receive = SimReceive(self._env, src, tag, timeout)
        if timeout is not None:
            self._env.call_after(timeout, self._expire, receive)
        self._waiters.append(receive)
        return receive

    def _expire(self, receive: SimReceive) -> None:
        """End a receive whose time is up, unless a message has come at this very instant."""
        if not receive.triggered:
            self.cancel(receive)
            receive.fire(None)

    def pass_on_loss(self, receive: SimReceive) -> None:
        """Report a loss anew if the one receive from any rank that was to see it has been cancelled."""
        if receive.triggered and receive.src is ANY and isinstance(lost := receive.value, PeerLost):
            _fail(self.deliver_loss(PeerLoss(lost.peer, lost.cause)), lost)

    def forget(self, src: int) -> None:
        """Drop the pending messages of a lost rank, including messages held back behind a lost message."""
        for streams in (self.sends, self.multicasts):
            self._held.difference_update(map(id, streams.pop(src, ())))

    def fail_receives(self, peer: int, cause: str) -> None:
        """Fail the receives that wait for a peer that is gone."""
        _fail(self.record_loss(PeerLoss(peer, cause)), PeerLost(self._rank, peer, cause))


def _fail(receives: Sequence[PendingReceive], error: PeerLost) -> None:
    for receive in cast(Sequence[SimReceive], receives):
        receive.fail(error)
        receive.defused = True  # the receive may be cancelled before it sees this


def _copy_message(message: Message) -> Message:
    """Return a message in new containers, because other ranks receive the same object."""
    return Message(message.src, message.tag, snapshot(message.payload))
