"""The network in virtual time: messages cross and share a topology's links, as the network model defines."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import simpy

from psgdsim.core.network_model import NetworkModel
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.network.bursts import BurstScheduler
from psgdsim.sim.network.carriers import FluidCarrier, IdealCarrier, MessageCarrier
from psgdsim.sim.network.claims import LinkClaims
from psgdsim.sim.network.flow_table import Flow
from psgdsim.sim.network.link_stats import LinkOccupancy
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.paths import FlowPath, MessageRemainder, PathFactory, hop_tree
from psgdsim.sim.network.reply_turns import ReplyTurns
from psgdsim.sim.network.slow_start import SlowStart
from psgdsim.sim.network.store_and_forward import StoreAndForward
from psgdsim.topologies.base import Topology

MAX_CACHED_PATHS: Final = 2**16
"""The maximum number of cached paths."""

_CARRIERS: dict[str, type[MessageCarrier]] = {"fluid": FluidCarrier, "fifo": StoreAndForward, "ideal": IdealCarrier}


class MessageDelivery(Flow, simpy.Event):
    """A message's flow, as the event that fires when all of it has arrived at `receivers` (host indices).

    `receivers` is empty if no host is charged CPU time for the message. `has_burst_left` says that the flow lacks the
    last burst.
    """

    has_burst_left = False
    is_on_links = False  # or waits for them

    def __init__(self, env: VirtualClock, path: FlowPath, nbits: float, receivers: Sequence[int] = ()) -> None:
        self.env = env
        self.callbacks = []
        self.path = path
        self.delay = path.delay
        self.nbits = nbits
        self.receivers = receivers


class SimNetwork:
    """A network that carries messages between host indices. Sizes are in bytes and exclude the model's overhead.

    `occupancy` tracks the number of messages on each link. `bandwidths` [bit/s] and `latencies` [s] are the links'
    current values, and `num_changes` grows whenever one changes.
    """

    def __init__(
        self,
        env: VirtualClock,
        topology: Topology,
        model: NetworkModel | None = None,
        *,
        occupancy: LinkOccupancy | None = None,
    ) -> None:
        self.topology = topology
        self.model = NetworkModel(tcp="none") if model is None else model
        self.claims = LinkClaims(len(topology.links))
        self.num_changes = 0
        self._env = env
        self.bandwidths = [link.bandwidth for link in topology.links]
        self.latencies = [link.latency for link in topology.links]
        self._paths = PathFactory(self.bandwidths, self.latencies, self.model.tcp_model, topology)
        self.slow_start = SlowStart.for_tcp(self.model.tcp_model, self.bandwidths)
        self._path_cache: dict[tuple[int, int], FlowPath] = {}  # by (src, dst) host
        self._has_hops = self.model.model == "fifo"
        occupancy = occupancy or LinkOccupancy(len(topology.links))
        self._carrier = _CARRIERS[self.model.model](env, self.bandwidths, self.latencies, self._on_arrival, occupancy)
        self._header_bits = 8.0 * self.model.message_overhead.nbytes
        self._cpu_overhead = float(self.model.message_overhead.cpu)
        self._bursts = None if self.model.burst is None else BurstScheduler(self.model.burst, self.bandwidths)
        self._cpu_free_at: dict[int, float] = {}  # by host: when its CPU has handled all queued messages [s]

    # --- messages ---------------------------------------------------------------------------------------------

    def send(
        self, src: int, dst: int, nbytes: float, routes: Topology | None = None, turns: ReplyTurns | None = None
    ) -> MessageDelivery:
        """Send one message; the event fires when the whole message has arrived.

        `routes` has the same links as `topology`, but possibly different routes. `turns` are those of the sender.
        """
        # Only the paths of the network's own routes are cached.
        path = self.path(src, dst) if routes is None else self._find_path(src, dst, routes)
        delivery = MessageDelivery(self._env, path, 8.0 * nbytes + self._header_bits, (dst,))
        return self._start(delivery, src, 0.0 if turns is None else turns.wait(path, delivery.nbits, self._env.now))

    def nbits(self, nbytes: Ints) -> Floats:
        """Return the size on the links, including headers, of frames of `nbytes` bytes [bit]."""
        nbits: Floats = 8.0 * nbytes + self._header_bits
        return nbits

    def send_remainder(self, src: int, dst: int, rest: MessageRemainder) -> MessageDelivery:
        """Carry the rest of a message that a collective has begun without the network."""
        delivery = MessageDelivery(self._env, self.path(src, dst), rest.nbits, (dst,))
        delivery.delay = rest.delay
        self._claim_links(delivery)
        self._carrier.start(delivery)
        return delivery

    def path(self, src: int, dst: int) -> FlowPath:
        """Return the path between two hosts, cached."""
        path = self._path_cache.get((src, dst))
        if path is None:
            if len(self._path_cache) >= MAX_CACHED_PATHS:
                self._path_cache.clear()
            path = self._find_path(src, dst, self.topology)
            self._path_cache[src, dst] = path
        return path

    def _find_path(self, src: int, dst: int, routes: Topology) -> FlowPath:
        return self._with_hops(self._paths.between(routes, src, dst), [routes.route(src, dst)])

    def _with_hops(self, path: FlowPath, routes: Sequence[Sequence[int]]) -> FlowPath:
        """Add the tree of hops to a path if the carrier needs hops, which only store and forward does."""
        if not self._has_hops:
            return path
        return path._replace(hops=hop_tree(routes))

    def multicast(
        self, src: int, dsts: Sequence[int], nbytes: float, routes: Topology | None = None
    ) -> MessageDelivery:
        """Send one message to several hosts by native multicast: each link of the tree carries one copy.

        The message travels at the rate of the slowest branch, and the event fires when the last bit has reached the
        last host. The TCP model treats a multicast as one flow without acknowledgements.
        """
        topology = routes or self.topology
        branches = [topology.route(src, dst) for dst in dsts]
        latencies = [sum(self.latencies[link] for link in branch) for branch in branches]
        path = self._paths.path(topology.tree(src, dsts), latency=max(latencies, default=0.0))
        nbits = 8.0 * nbytes + self._header_bits
        return self._start(MessageDelivery(self._env, self._with_hops(path, branches), nbits, dsts), src)

    def send_over_links(self, links: Sequence[int], nbytes: float) -> MessageDelivery:
        """Send one message over an explicit list of links, without charging CPU time to any host."""
        path = self._with_hops(self._paths.path(links), [links])
        return self._start(MessageDelivery(self._env, path, 8.0 * nbytes + self._header_bits), None)

    def cancel(self, delivery: MessageDelivery) -> None:
        """Remove a message from the network, so that the delivery event never fires.

        Nothing happens if the message has already arrived. The bits that links have carried stay counted.
        """
        if delivery.triggered or delivery.is_cancelled:
            return
        delivery.is_cancelled = True
        if delivery.is_on_links:
            self.claims.remove_message(delivery.path.links)
            self._carrier.cancel(delivery)

    def _start(self, delivery: MessageDelivery, src: int | None, wait: float = 0.0) -> MessageDelivery:
        """Put a message on the network, once it has waited `wait` for its sender's turn [s]."""
        now = self._env.now
        if self.slow_start is not None:
            wait += self.slow_start.extra_delay(delivery.path, delivery.nbits, now + wait)
        delivery.delay += wait
        until = self._reserve_cpu(src) if self._cpu_overhead and src is not None else None
        if self._bursts is not None and delivery.path.route:
            delivery.has_burst_left = delivery.nbits > self._bursts.nbits
            if delivery.has_burst_left:
                delivery.nbits -= self._bursts.nbits
            else:
                delivery.delay += self._bursts.reserve_turn(delivery.path, delivery.nbits, until or now)
        self._claim_links(delivery)
        if until is None:
            self._carrier.start(delivery)
        else:
            self._env.call_after(until - now, self._leave_cpu, delivery)
        return delivery

    def _claim_links(self, delivery: MessageDelivery) -> None:
        self.claims.add_message(delivery.path.links, self._env.now + delivery.delay)
        delivery.is_on_links = True

    def _leave_cpu(self, delivery: MessageDelivery) -> None:
        if not delivery.is_cancelled:
            self._carrier.start(delivery)

    def _send_last_burst(self, delivery: MessageDelivery) -> None:
        assert self._bursts is not None
        delivery.has_burst_left = False
        delivery.nbits = self._bursts.nbits
        # Bits enter the links after the latency, so they have left their sender that much earlier.
        delivery.delay = self._bursts.reserve_turn(delivery.path, delivery.nbits, self._env.now - delivery.delay)
        self._claim_links(delivery)
        self._carrier.start(delivery)

    def _reserve_cpu(self, host: int) -> float:
        """Queue one message's overhead on a host's CPU, and return the completion time."""
        until = max(self._cpu_free_at.get(host, 0.0), float(self._env.now)) + self._cpu_overhead
        self._cpu_free_at[host] = until
        return until

    def _on_arrival(self, delivery: Any) -> None:
        delivery.is_on_links = False
        self.claims.remove_message(delivery.path.links)
        if delivery.has_burst_left:
            self._send_last_burst(delivery)
        elif self._cpu_overhead and delivery.receivers:
            until = max(self._reserve_cpu(host) for host in delivery.receivers)
            self._env.call_after(until - self._env.now, _hand_over, delivery)
        else:
            delivery.succeed()

    # --- links ------------------------------------------------------------------------------------------------

    def set_link(self, link: int, *, bandwidth: float | None = None, latency: float | None = None) -> None:
        """Change a link's bandwidth [bit/s] or latency [s] from now on; None keeps the current value.

        A bandwidth of 0 stalls all messages on the link until the bandwidth changes again.
        """
        self.claims.on_change(link)
        self.num_changes += 1
        if bandwidth is not None:
            self.bandwidths[link] = bandwidth
            self._carrier.set_bandwidth(link, bandwidth)
        if latency is not None:
            self.latencies[link] = latency
        self._path_cache.clear()  # a path's delay and penalty were computed from the old values

    def counters(self, now: float) -> Floats:
        """Return each link's carried bits and equivalent busy time at full bandwidth [s], up to `now`.

        `now` may be any time between the last event and the next, because rates are constant between events.
        """
        return self._carrier.usage(now)


def _hand_over(delivery: MessageDelivery) -> None:
    if not delivery.is_cancelled:
        delivery.succeed()
