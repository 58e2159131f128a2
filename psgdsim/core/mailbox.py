"""Matching of a rank's incoming messages with pending receives, shared by both drivers."""

from __future__ import annotations

from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from psgdsim.core.node import ANY, Message


@dataclass(eq=False, slots=True)
class PendingReceive:
    """A pending receive: the expected sender and tag, and the callback that wakes the receiver."""

    src: int | None
    tag: str
    wake: Callable[[Message], object]

    def __str__(self) -> str:
        source = "any rank" if self.src is ANY else f"rank {self.src}"
        return f"recv(tag={self.tag!r}) from {source}"


class PeerLoss(NamedTuple):
    """A lost peer and the cause of the loss."""

    peer: int
    cause: str


class Mailbox:
    """The messages received by one rank.

    A message goes to the oldest matching receive, and a receive takes the oldest matching message. Peer losses are
    ordered among the messages by time of arrival.
    """

    def __init__(self) -> None:
        self._queued: dict[str, OrderedDict[int, Message]] = defaultdict(OrderedDict)  # by tag, then by arrival number
        self._arrival_numbers: dict[tuple[int, str], deque[int]] = defaultdict(deque)  # by sender and tag
        self._waiters: list[PendingReceive] = []
        self._delivered: dict[PendingReceive, tuple[int, Message]] = {}
        self._losses: deque[tuple[int, PeerLoss]] = deque()
        self._arrivals = 0

    @property
    def waiters(self) -> tuple[PendingReceive, ...]:
        """The pending receives, oldest first."""
        return tuple(self._waiters)

    @property
    def unread(self) -> list[Message]:
        """The messages that no receive has taken, oldest first."""
        pairs = (pair for queued in self._queued.values() for pair in queued.items())
        return [message for _, message in sorted(pairs, key=lambda pair: pair[0])]

    # --- messages ---------------------------------------------------------------------------------------------

    def put(self, message: Message) -> None:
        """Deliver a message: wake the oldest matching receive, or queue the message."""
        self._arrivals += 1
        if not (self._waiters and self._wake_receiver(self._arrivals, message)):
            self._queued[message.tag][self._arrivals] = message
            self._arrival_numbers[message.src, message.tag].append(self._arrivals)

    def put_back(self, message: Message) -> None:
        """Requeue a message that woke a receive but was never consumed; call this before `cancel` for that receive.

        The message keeps its arrival number, and goes to another receive, or is queued ahead of all later messages.
        """
        numbers = (number for number, handed in self._delivered.values() if handed is message)
        number = next(numbers, 0)
        if self._wake_receiver(number, message):
            return
        slot = message.src, message.tag
        queued = {**self._queued.get(message.tag, {}), number: message}
        self._queued[message.tag] = OrderedDict(sorted(queued.items(), key=lambda pair: pair[0]))
        self._arrival_numbers[slot] = deque(sorted([*self._arrival_numbers.get(slot, ()), number]))

    def _wake_receiver(self, number: int, message: Message) -> bool:
        """Wake the oldest receive that matches a message; return False if there is none."""
        for waiter in self._waiters:
            if waiter.tag == message.tag and waiter.src in (ANY, message.src):
                self._waiters.remove(waiter)
                self._delivered[waiter] = number, message
                waiter.wake(message)
                return True
        return False

    def take(self, src: int | None, tag: str) -> Message | None:
        """Remove and return the oldest matching queued message, or None."""
        queued = self._queued.get(tag)
        if queued is None:
            return None
        numbers: Iterable[int] = queued if src is ANY else self._arrival_numbers.get((src, tag), ())
        number = next(iter(numbers), None)
        return None if number is None else self._remove(number, queued[number])

    def _remove(self, number: int, message: Message) -> Message:
        """Remove a message that is the oldest with the same sender and tag."""
        queued, numbers = self._queued[message.tag], self._arrival_numbers[message.src, message.tag]
        del queued[number]
        numbers.popleft()
        if not queued:
            del self._queued[message.tag]
        if not numbers:
            del self._arrival_numbers[message.src, message.tag]
        return message

    def drop_stale(self, is_stale: Callable[[str], bool]) -> None:
        """Discard the queued losses, and the queued messages whose tags are stale."""
        self._losses.clear()
        for tag in [tag for tag in self._queued if is_stale(tag)]:
            for message in self._queued.pop(tag).values():
                self._arrival_numbers.pop((message.src, tag), None)

    def wait(self, waiter: PendingReceive) -> None:
        """Add a pending receive."""
        self._waiters.append(waiter)

    def cancel(self, waiter: PendingReceive) -> None:
        """Remove a pending or woken receive that has ended and must not consume a later message."""
        if self._delivered.pop(waiter, None) is None and waiter in self._waiters:
            self._waiters.remove(waiter)

    # --- losses -----------------------------------------------------------------------------------------------

    def record_loss(self, loss: PeerLoss) -> list[PendingReceive]:
        """Record the loss of a peer; return the receives that fail: all from that peer, and one from any rank."""
        failing = [waiter for waiter in self._waiters if waiter.src == loss.peer]
        for waiter in failing:
            self._waiters.remove(waiter)
        return [*failing, *self.deliver_loss(loss)]

    def deliver_loss(self, loss: PeerLoss) -> list[PendingReceive]:
        """Return the oldest receive from any rank, which fails; if there is none, queue the loss after the messages."""
        waiting = [waiter for waiter in self._waiters if waiter.src is ANY][:1]
        for waiter in waiting:
            self._waiters.remove(waiter)
        if not waiting:
            self._arrivals += 1
            self._losses.append((self._arrivals, loss))
        return waiting

    def take_loss(self, tag: str) -> PeerLoss | None:
        """Remove and return the oldest queued loss, unless a message with this tag arrived earlier."""
        if not self._losses:
            return None
        number, loss = self._losses[0]
        if next(iter(self._queued.get(tag, ())), number) < number:
            return None
        self._losses.popleft()
        return loss
