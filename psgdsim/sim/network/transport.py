"""Messages between ranks, and which ranks can still reach each other.

After a rank has lost a peer, every `send` to and every `recv` from that peer fails, by the same rules as in real
mode: messages that have already arrived can still be received; a receive from any rank reports each loss once; and a
multicast that the network copies reaches the remaining ranks.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

import simpy

from psgdsim.base.errors import PeerLost
from psgdsim.core.node import Message
from psgdsim.core.trace import RankLog
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.network.network import MessageDelivery, SimNetwork
from psgdsim.sim.network.paths import MessageRemainder
from psgdsim.sim.network.reply_turns import ReplyTurns
from psgdsim.sim.network.virtual_links import RELAY
from psgdsim.topologies.base import Topology

if TYPE_CHECKING:
    from psgdsim.sim.disturbances.link_changes import MessageDelays


@dataclass(eq=False, slots=True)
class InFlightMessage:
    """A message in flight; `event` fires on arrival, and fails if the destination rank is lost.

    A multicast, or a message for the relay to copy, ignores lost receivers.
    """

    src: int
    dsts: list[int]
    message: Message
    nbytes: int
    start: float
    event: simpy.Event
    is_group: bool = False
    delivery: MessageDelivery | None = None
    copies_to: Sequence[int] = ()  # the ranks that get a copy once it has reached the relay
    is_over: bool = False


class TransportEndpoint(Protocol):
    """The parts of a rank's node that the transport uses."""

    rank: int
    host: int
    log: RankLog
    is_up: bool
    fate: str

    def lose(self, peer: int, cause: str) -> None:
        """Fail every operation that waits for a lost peer."""


class SimTransport:
    """The transport of messages from rank to rank.

    `deliver` is called with each message that arrives, and `delay` gives the delay in addition to the network's
    transfer time. `lost` maps each rank to its lost peers and the causes, and `turns` each server that replies in
    turn to its turns.
    """

    def __init__(
        self,
        env: VirtualClock,
        network: SimNetwork,
        nodes: Sequence[TransportEndpoint],
        deliver: Callable[[int, Message], None],
        delay: MessageDelays | None = None,
    ) -> None:
        self._env = env
        self._network = network
        self._nodes = nodes
        self._deliver = deliver
        self._delay = delay
        self._topology = network.topology
        self._in_flight: dict[InFlightMessage, None] = {}
        self.lost: dict[int, dict[int, str]] = {}
        self.turns: Mapping[int, ReplyTurns] = {}

    @property
    def is_busy(self) -> bool:
        """Whether any message is in flight."""
        return bool(self._in_flight)

    # --- sending ----------------------------------------------------------------------------------------------

    def send(self, src: int, dst: int, message: Message, nbytes: int) -> simpy.Event:
        """Send a message to one rank; the event fires on arrival."""
        if self.lost and (cause := self.lost_peers(src).get(dst)) is not None:
            raise PeerLost(src, dst, cause)
        start = self._nodes[src].host
        end = self._nodes[dst].host
        turns = self.turns.get(src)
        if self._delay is None:
            return self._track_delivery(self._network.send(start, end, nbytes, None, turns), dst, message, nbytes)
        transfer = InFlightMessage(src, [dst], message, nbytes, self._env.now, self._env.event())
        topology = self._delay.topology(src, (dst,), nbytes)
        return self._start_transfer(transfer, lambda: self._network.send(start, end, nbytes, topology, turns), (dst,))

    def send_remainder(self, dst: int, message: Message, nbytes: int, rest: MessageRemainder) -> simpy.Event:
        """Like `send`, for the rest of a message that a collective has begun."""
        delivery = self._network.send_remainder(self._nodes[message.src].host, self._nodes[dst].host, rest)
        return self._track_delivery(delivery, dst, message, nbytes)

    def _track_delivery(self, delivery: MessageDelivery, dst: int, message: Message, nbytes: int) -> simpy.Event:
        """Track a message that starts at once; the transfer reuses the network's event, to save an event."""
        transfer = InFlightMessage(message.src, [dst], message, nbytes, self._env.now, delivery, False, delivery)
        self._register(transfer)
        delivery.owner = transfer
        delivery.callbacks.append(self._on_delivery)
        return delivery

    def _on_delivery(self, delivery: Any) -> None:
        transfer = delivery.owner
        delivery.owner = None  # break the reference cycle, so that neither waits for the garbage collector
        if not transfer.is_over:  # `_cancel` fails the event if the receiver is lost
            self._deliver_transfer(transfer)

    def multicast(self, src: int, dsts: Sequence[int], message: Message, nbytes: int) -> simpy.Event:
        """Send a message to several ranks at once; the event fires when the sender is done."""
        reached = [dst for dst in dsts if dst not in self.lost_peers(src)]
        transfer = InFlightMessage(src, reached, message, nbytes, self._env.now, self._env.event(), is_group=True)
        if self._topology.multicast == "native":
            return self._start_transfer(transfer, self._multicast_starter(transfer), reached)
        # The sender is done once the relay has the message; `_finish_transfer` then sends the copies.
        transfer.dsts = []
        transfer.copies_to = reached
        route = self._routing_topology(transfer, (RELAY,)).relay_route(self._nodes[src].host, True)
        return self._start_transfer(transfer, lambda: self._network.send_over_links(route, nbytes), (RELAY,))

    def _multicast_starter(self, transfer: InFlightMessage) -> Callable[[], MessageDelivery]:
        """Return a function that starts a native multicast to the receivers that remain at call time."""

        def begin() -> MessageDelivery:
            hosts = [self._nodes[dst].host for dst in transfer.dsts]
            topology = self._routing_topology(transfer, transfer.dsts)
            return self._network.multicast(self._nodes[transfer.src].host, hosts, transfer.nbytes, topology)

        return begin

    def _routing_topology(self, transfer: InFlightMessage, ends: Sequence[int]) -> Topology:
        """Return the topology whose routes a message takes."""
        if self._delay is None:
            return self._topology
        return self._delay.topology(transfer.src, ends, transfer.nbytes)

    def _send_relay_copy(self, original: InFlightMessage, dst: int) -> None:
        """Send a copy from the relay to one receiver."""
        nbytes = original.nbytes
        copy = InFlightMessage(RELAY, [dst], original.message, nbytes, self._env.now, self._env.event(), is_group=True)
        route = self._routing_topology(copy, (dst,)).relay_route(self._nodes[dst].host, False)
        self._start_transfer(copy, lambda: self._network.send_over_links(route, nbytes), (dst,))

    def _start_transfer(
        self, transfer: InFlightMessage, begin: Callable[[], MessageDelivery], ends: Sequence[int]
    ) -> simpy.Event:
        """Put a message on the network after any extra delay."""
        self._register(transfer)
        delays = [] if self._delay is None else [self._delay(transfer.src, end, transfer.nbytes) for end in ends]
        if delay := max(delays, default=0.0):
            peer = -1 if transfer.is_group and transfer.src != RELAY else ends[0]
            self._nodes[transfer.message.src].log.add_random_delay(transfer.message.tag, delay, peer)
        self._start_after(delay, transfer, begin)
        return transfer.event

    def _start_after(self, delay: float, transfer: InFlightMessage, begin: Callable[[], MessageDelivery]) -> None:
        def start() -> None:
            if transfer.is_over:  # it was cancelled during the delay
                return
            delivery = begin()
            transfer.delivery = delivery
            delivery.callbacks.append(lambda _: self._finish_transfer(transfer, delivery))

        if delay > 0:
            self._env.call_after(delay, lambda _: start(), None)
        else:
            start()

    # --- in flight --------------------------------------------------------------------------------------------

    def _register(self, transfer: InFlightMessage) -> None:
        self._in_flight[transfer] = None
        for dst in transfer.dsts:
            self._nodes[dst].log.enter("transfer")

    def _finish_transfer(self, transfer: InFlightMessage, delivery: MessageDelivery) -> None:
        if transfer.delivery is not delivery or transfer.is_over:  # it was sent again, or cancelled
            return
        self._deliver_transfer(transfer)
        for dst in transfer.copies_to:
            self._send_relay_copy(transfer, dst)
        transfer.event.succeed()

    def _deliver_transfer(self, transfer: InFlightMessage) -> None:
        transfer.is_over = True
        del self._in_flight[transfer]
        message = transfer.message
        for dst in transfer.dsts:
            log = self._nodes[dst].log
            log.leave("transfer")
            if log.max_events:
                log.add_event("receive", message.tag, transfer.start, peer=message.src, nbytes=transfer.nbytes)
            self._deliver(dst, message)

    def _cancel(self, transfer: InFlightMessage, error: PeerLost | None) -> None:
        """Cancel a message; the send fails with `error`, unless `error` is None."""
        transfer.is_over = True
        del self._in_flight[transfer]
        for dst in transfer.dsts:
            self._nodes[dst].log.leave("transfer")
        if transfer.delivery is not None:
            self._network.cancel(transfer.delivery)
        if error is not None:
            transfer.event.fail(error)
            transfer.event.defused = True  # otherwise the clock raises the error if no program waits for the event
        elif transfer.event is not transfer.delivery:  # the success of a delivery would count as an arrival
            transfer.event.succeed()

    # --- failures and restarts --------------------------------------------------------------------------------

    def lost_peers(self, rank: int) -> dict[int, str]:
        """Return the ranks that a rank has lost, and why."""
        return self.lost.get(rank, {})

    def crash(self, rank: int, cause: str) -> None:
        """Drop the messages in flight from or to a crashed rank, and notify all other ranks."""
        for transfer in list(self._in_flight):
            if transfer.src == rank and not transfer.event.triggered:
                self._cancel(transfer, None)
            elif rank in transfer.copies_to:
                transfer.copies_to = [dst for dst in transfer.copies_to if dst != rank]
            elif rank in transfer.dsts:
                self._drop_receiver(transfer, rank, cause)
        for node in self._nodes:
            if node.rank != rank and node.is_up:
                self._record_loss(node.rank, rank, cause)

    def disconnect(self, causes: Mapping[tuple[int, int], str]) -> None:
        """Disconnect pairs of ranks and drop the messages between them; `causes` is keyed by (lower, higher) rank."""
        between: dict[tuple[int, int], list[tuple[InFlightMessage, int]]] = defaultdict(list)
        for transfer in self._in_flight:
            for dst in transfer.dsts:
                src = transfer.message.src  # for a copy, `transfer.src` is the relay
                between[min(src, dst), max(src, dst)].append((transfer, dst))
        for (rank, other), cause in causes.items():
            for transfer, dst in between.get((rank, other), ()):
                if not transfer.event.triggered:
                    self._drop_receiver(transfer, dst, cause, is_stuck=True)
            self._record_loss(rank, other, cause)
            self._record_loss(other, rank, cause)

    def cancel_relay_uploads(self, rank: int, cause: str) -> None:
        """Cancel a rank's uploads to an unreachable relay."""
        for transfer in list(self._in_flight):
            is_upload = transfer.src == rank and transfer.is_group and not transfer.dsts
            if is_upload and not transfer.event.triggered:
                peer = next(iter(self.lost_peers(rank)), rank)
                self._cancel(transfer, PeerLost(rank, peer, cause))

    def _drop_receiver(self, transfer: InFlightMessage, rank: int, cause: str, *, is_stuck: bool = False) -> None:
        """Remove a receiver from a message; cancel the message if no receiver remains, or resend if `is_stuck`."""
        has_other_receivers = transfer.is_group and len(transfer.dsts) > 1
        if transfer.event.triggered or has_other_receivers:
            transfer.dsts.remove(rank)
            self._nodes[rank].log.leave("transfer")
            if is_stuck and transfer.delivery is not None:
                self._network.cancel(transfer.delivery)
                self._start_after(0.0, transfer, self._multicast_starter(transfer))
        elif transfer.is_group:
            self._cancel(transfer, None)
        else:
            self._cancel(transfer, PeerLost(transfer.src, rank, cause))

    def _record_loss(self, rank: int, peer: int, cause: str) -> None:
        causes = self.lost.setdefault(rank, {})
        if peer not in causes:
            causes[peer] = cause
            self._nodes[rank].lose(peer, cause)

    def restart(self, rank: int) -> None:
        """Reconnect a restarted rank with all other ranks that are up."""
        self.lost[rank] = {}
        for node in self._nodes:
            if not node.is_up:
                self._record_loss(rank, node.rank, node.fate)
            elif node.rank != rank:
                self.lost_peers(node.rank).pop(rank, None)
