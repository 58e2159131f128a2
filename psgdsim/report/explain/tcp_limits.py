"""The time that messages lose to TCP's window, slow start and packet loss, while their links have room.

Every slow start counts for TCP, whatever has left the connection idle. Removing jitter can therefore save more than
the time that is attributed to jitter.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from typing import Final, NamedTuple

from psgdsim.base.arrays.spans import cumulative_amount
from psgdsim.base.lazy import np
from psgdsim.core.delay_causes import RANDOM_DELAYS
from psgdsim.core.network_model import TcpModel
from psgdsim.core.trace import TraceEvent
from psgdsim.report.explain.segments import PathSegment, to_nanoseconds
from psgdsim.scenario.disturbances.changes import PacketLoss
from psgdsim.scenario.disturbances.link_rows import links_matching
from psgdsim.sim.network.paths import is_between_devices
from psgdsim.topologies.base import Topology, route_between_ranks

Route = tuple[int, ...]
_Message = tuple[int, int, TraceEvent]  # with its sender and receiver
_Span = tuple[float, float, float]  # start [s], end [s] and bits

TCP_WINDOW: Final = "TCP's window and slow start"

SATURATION: Final = 0.9
"""A link or a limit of TCP binds a message if it accounts for this share of the message's time."""


class TcpSettings(NamedTuple):
    """A scenario's `network.tcp`, and its changes of the kind `loss`."""

    model: TcpModel | None = None
    losses: Sequence[PacketLoss] = ()


class _Needs(NamedTuple):
    """A message's time at the rate of its links, of loss and of the window, and the most that slow start adds [s]."""

    links: float
    loss: float
    window: float
    slow_start: float


class TcpLimits:
    """Compares the time of each message on a timeline with what its links and TCP need."""

    def __init__(self, topology: Topology, settings: TcpSettings, events: Mapping[int, Sequence[TraceEvent]]) -> None:
        self._topology = topology
        self._tcp = settings.model or TcpModel()
        self._losses = [(loss, frozenset(links_matching("links", loss.links, topology))) for loss in settings.losses]
        self._route = cache(partial(route_between_ranks, topology))
        messages = list(_messages(events))
        self._multicast_tags = {event.name for _, dst, event in messages if dst < 0}
        self._receivers = {(src, event.name): dst for src, dst, event in messages if dst >= 0}
        spans = self._spans_by_link_and_route(messages)
        self._cumulative_bits = cache(lambda key: cumulative_amount(list(spans[key].values())))

    def _spans_by_link_and_route(self, messages: Iterable[_Message]) -> Mapping[Hashable, Mapping[Hashable, _Span]]:
        spans = defaultdict[Hashable, dict[Hashable, _Span]](dict)
        for src, dst, event in messages:
            # A message's send and receive count once, and so does a native multicast on each link.
            is_native = event.name in self._multicast_tags and self._topology.multicast == "native"
            identity = src, -1 if is_native else dst, event.name, to_nanoseconds(event.start)
            route = self._legs(src, dst, event.name)[-1]  # a copy's upload has its own event
            for key in (*route, route):
                spans[key][identity] = event.start, event.end, 8 * event.nbytes / self._tcp.goodput
        return spans

    def added_share(self, message: PathSegment, seconds: float) -> tuple[str, float]:
        """Return the cause and the share that TCP has added to a message's time on its links [s]."""
        assert message.event is not None
        legs = self._legs(message.rank, message.dst, message.event.name)
        needs = _Needs(*np.sum([self._needs(message, route, message.event.nbytes) for route in legs], axis=0))
        steady = needs.window if message.ties else max(needs.window, needs.loss)  # a collective's delay has its loss
        is_bound_by_tcp = needs.links < SATURATION * seconds <= needs.slow_start + steady
        cause = RANDOM_DELAYS if self._is_loss_tighter(message, needs, seconds) else TCP_WINDOW
        return cause, 1 - needs.links / seconds if is_bound_by_tcp else 0.0

    def _is_loss_tighter(self, message: PathSegment, needs: _Needs, seconds: float) -> bool:
        """Return whether loss limits the rate for most of the time, so that a larger window would not help."""
        if not message.ties:
            return needs.loss > max(needs.window, seconds / 2)
        delay = sum(span.end - span.start for span in message.delays if RANDOM_DELAYS in span.causes) / 1e9
        return bool(self._losses) and needs.window > seconds / 2 and delay > (1 - SATURATION) * seconds

    def _legs(self, src: int, dst: int, tag: str) -> list[Route]:
        """Return the routes of the connections that carry a message in turn; `dst` is -1 for a multicast's send."""
        if tag in self._multicast_tags and self._topology.multicast == "relay":
            return [self._route(src, -1), self._route(-1, dst)] if dst >= 0 else [self._route(src, -1)]
        return [self._route(src, dst if dst >= 0 else self._receivers.get((src, tag), src))]

    def _needs(self, message: PathSegment, route: Route, nbytes: int) -> _Needs:
        nbits = [self._bits_during(message, link) for link in route]
        if message.ties:  # each member's traffic is shown as going to one peer, which several may have in common
            nbits[-1:] = [8 * nbytes / self._tcp.goodput]
        bandwidths = [self._topology.links[link].bandwidth for link in route]
        links = float(np.divide(nbits, bandwidths).max(initial=0.0))
        window, slow_start = self._window_seconds(route, nbytes, links)
        if message.ties:  # each of a collective's rounds may use new connections
            slow_start *= math.log2(len(self._topology.hosts))
        return _Needs(links, self._bits_during(message, route) / self._loss_rate(route, nbytes), window, slow_start)

    def _bits_during(self, message: PathSegment, link_or_route: Hashable) -> float:
        before, after = np.interp([message.start / 1e9, message.end / 1e9], *self._cumulative_bits(link_or_route))
        return float(after - before)

    def _loss_rate(self, route: Route, nbytes: int) -> float:
        """Return the rate that loss allows all messages on a route together [bit/s]."""
        round_trip = 2 * self._topology.latency(route)
        counts = ((loss, len(links.intersection(route))) for loss, links in self._losses)
        rates = (loss.rate(num, round_trip) for loss, num in counts if num and nbytes > loss.window(num))
        return min(rates, default=math.inf)

    def _window_seconds(self, route: Route, nbytes: int, on_links: float) -> tuple[float, float]:
        """Return a message's time at the largest window, and the most that slow start can add [s]."""
        tcp = TcpModel() if is_between_devices(self._topology, route) else self._tcp
        latency = self._topology.latency(route)
        num_windows = nbytes / tcp.goodput / (tcp.largest_window or math.inf)
        num_pauses = nbytes / (tcp.pause_every or math.inf)
        num_doublings = math.log2(1 + nbytes / tcp.first_window) if tcp.slow_start else 0.0
        steady = max(2 * latency * num_windows, on_links + 2 * latency * num_pauses)
        return steady, latency * (2 * num_doublings + max(0.0, tcp.latency_factor - 1))


def _messages(events: Mapping[int, Sequence[TraceEvent]]) -> Iterator[_Message]:
    for rank, rank_events in events.items():
        for event in rank_events:
            if event.kind == "send":
                yield rank, event.peer, event
            elif event.kind == "receive" and event.peer >= 0:
                yield event.peer, rank, event
