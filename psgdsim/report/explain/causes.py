"""The causes of the segments of a critical path: a link, latency, a codec, or a rank's gradients."""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain, groupby, pairwise
from operator import itemgetter
from typing import Final, NamedTuple

from psgdsim.core.trace import TraceEvent
from psgdsim.report.explain.outages import NetworkOutages, Spans
from psgdsim.report.explain.segments import PathSegment, to_nanoseconds
from psgdsim.topologies.base import Topology

GRADIENTS: Final = "gradients"
REDUNDANCY: Final = "redundant computation"
CODING: Final = "coding"
LINK: Final = "link"
LATENCY: Final = "latency"
MESSAGES: Final = "messages"
RELAY_COPIES: Final = "copies of the relay"
IDLE: Final = "nothing"
RECOVERY: Final = "recovery"

# The goals of advice; each is the beginning of its sentence.
SEND_LESS: Final = "To spend less time on transfers"
RELIEVE_RELAY: Final = "To wait less for the relay"
SEND_LESS_OFTEN: Final = "To wait less for latency"
SKIP_STRAGGLERS: Final = "To wait less for slow ranks"
RECOVER_SOONER: Final = "To recover sooner"
VOTE_LESS_OFTEN: Final = "To wait less for votes"
SAVE_LESS_OFTEN: Final = "To pause less for checkpoints"
CODE_CHEAPLY: Final = "To spend less time on coding"
COMPUTE_LESS: Final = "To spend less time on redundant computation"

_GENERIC_REMEDIES: Final = {
    SEND_LESS: "faster links",
    RELIEVE_RELAY: "a relay on a host with a faster link, or copies by the senders (topology.multicast=unicast)",
    SEND_LESS_OFTEN: "links with less latency",
    SKIP_STRAGGLERS: "machines of equal speed",
    RECOVER_SOONER: "machines that return sooner",
    VOTE_LESS_OFTEN: "a nearer coordinator (real.coordinator_latency)",
    SAVE_LESS_OFTEN: "a longer checkpoint.every",
    CODE_CHEAPLY: "a cheaper codec; `psgdsim codecs` measures them",
    COMPUTE_LESS: "faster machines, or a strategy with less redundancy",
}
"""For each goal, a remedy that fits every scenario."""

_GRADIENT_KERNELS: Final = frozenset({"gradients", "first_rows", "more_rows", "forward"})

TIED_UTILISATION: Final = 0.99
"""Links with at least this fraction of a route's highest utilisation count as tied; the first one is named."""


class BottleneckCause(NamedTuple):
    """The bottleneck of a run during an interval.

    Args:
        kind: a constant such as `LINK`, or the name of a kernel.
        owner: the rank, as `rank 3`, the link, or the relay's host; empty if the owner is irrelevant.
    """

    kind: str
    owner: str = ""


class CauseInterval(NamedTuple):
    """A part of a critical path with one cause, from `start` to `end` [ns]."""

    start: int
    end: int
    cause: BottleneckCause


def advice_text(goal: str, remedies: Sequence[str] = ()) -> str:
    """Return a sentence that recommends the remedies for a goal; by default a generic remedy."""
    *others, last = remedies or [_GENERIC_REMEDIES[goal]]
    return f"{goal}, try {', '.join(others)}, or {last}." if others else f"{goal}, try {last}."


class NetworkAttribution:
    """Attributes message time to the latency and links of a simulated network, based on link utilisation."""

    def __init__(
        self, topology: Topology, utilisation: Mapping[str, float], disturbances: Iterable[tuple[int, TraceEvent]] = ()
    ) -> None:
        self._topology, self._utilisation = topology, utilisation
        self._outages = NetworkOutages(topology, disturbances)

    def with_disturbances(self, disturbances: Iterable[tuple[int, TraceEvent]]) -> NetworkAttribution:
        """Return the attribution for another timeline of the same run."""
        return NetworkAttribution(self._topology, self._utilisation, disturbances)

    def split_message(self, piece: PathSegment) -> Iterator[CauseInterval]:
        """Yield the latency of a message, then the busiest link of its route, or an outage on it."""
        topology = self._topology
        if topology.relay_host is None or piece.event is None or (piece.dst >= 0 and not piece.copying):
            yield from self._split_along_route(self._route_links(piece.rank, piece.dst), piece)
            return
        at_relay = min(piece.end, max(piece.start, to_nanoseconds(piece.event.start))) if piece.copying else piece.end
        legs = [(piece.rank, True, piece._replace(end=at_relay)), (piece.dst, False, piece._replace(start=at_relay))]
        for rank, is_upload, leg in legs[: 2 if piece.copying else 1]:
            route = topology.relay_route(topology.host_of(rank), is_upload)
            for part in self._split_along_route(route, leg):
                relay = self.relay_links.get(part.cause.owner)
                yield part if relay is None else part._replace(cause=BottleneckCause(RELAY_COPIES, relay))

    @cached_property
    def relay_links(self) -> dict[str, str]:
        """The relay host's name, keyed by the name of each attached link; empty if the relay is in the network."""
        if self._topology.relay_host is None:
            return {}
        host = self._topology.hosts[self._topology.relay_host]
        return {link.name: host for link in self._topology.links if host in (link.src, link.dst)}

    def _split_along_route(self, route: tuple[int, ...], piece: PathSegment) -> Iterator[CauseInterval]:
        latency = to_nanoseconds(self._topology.latency(route))
        entry = min(piece.end, piece.start + latency)
        if entry > piece.start:
            yield CauseInterval(piece.start, entry, BottleneckCause(LATENCY))
        if piece.ties:
            yield from self._split_among_ties(piece.ties, entry, piece.end)
        elif entry < piece.end:
            parts = [CauseInterval(entry, piece.end, self._bottleneck(route))]
            for name, spans in self._outages.blocking(piece, route):
                parts = [each for part in parts for each in split_overlaps(part, spans, name)]
            yield from parts

    def _split_among_ties(self, sends: Sequence[PathSegment], start: int, end: int) -> Iterator[CauseInterval]:
        """Give each bottleneck of a collective's sends an equal part of an interval [ns]."""
        bottlenecks = list(self._collective_bottlenecks(sends))
        edges = (start + (end - start) * i // len(bottlenecks) for i in range(len(bottlenecks) + 1))
        for cause, (first, last) in zip(bottlenecks, pairwise(edges), strict=True):
            if first < last:
                yield CauseInterval(first, last, cause)

    def _collective_bottlenecks(self, sends: Sequence[PathSegment]) -> Iterator[BottleneckCause]:
        """Yield each send's bottleneck, and an equally busy one on the way back: a tree's root also receives."""
        senders = {send.rank for send in sends}
        for send in sends:
            outward = self._bottleneck(self._route_links(send.rank, send.dst))
            yield outward
            if send.dst not in senders:
                back = self._bottleneck(self._route_links(send.dst, send.rank))
                busy = [self._utilisation.get(cause.owner, 0.0) for cause in (outward, back)]
                if min(busy) > TIED_UTILISATION * max(busy):
                    yield back

    def _bottleneck(self, route: tuple[int, ...]) -> BottleneckCause:
        return BottleneckCause(LINK, self._busiest_link(route)) if route else BottleneckCause(MESSAGES)

    def site_size(self, world_size: int) -> int | None:
        """Return the number of workers per site, if the links between sites are the busiest.

        A site is a group of neighbouring ranks at one switch. None unless there are several, of one size above 1.
        """
        network = self._topology.by_host
        switches = set(network.switches)
        switch_of = {link.src: link.dst for link in network.links if link.dst in switches}
        homes = [switch_of.get(network.hosts[network.host_of(rank)]) for rank in range(world_size)]
        sizes = [len(list(ranks)) for _, ranks in groupby(homes)]
        if len(sizes) < 2 or len(sizes) != len({*homes} - {None}) or len({*sizes}) > 1 or sizes[0] == 1:
            return None
        busiest = max(network.links, key=lambda link: self._utilisation.get(link.name, 0.0))
        is_between_sites = busiest.src in switches and busiest.dst in switches
        return sizes[0] if is_between_sites or not self._utilisation else None  # emulation measures no links

    def _route_links(self, src: int, dst: int) -> tuple[int, ...]:
        """Return the links that a message crosses; for a multicast, only the sender's uplink."""
        if dst >= 0:
            return self._topology.route(self._topology.host_of(src), self._topology.host_of(dst))
        network = self._topology.by_host
        host = network.host_of(src)
        return network.route(host, 0 if host else 1)[:1] if len(network.hosts) > 1 else ()

    def _busiest_link(self, route: tuple[int, ...]) -> str:
        names = [self._topology.links[link].name for link in route]
        busy = [self._utilisation.get(name, 0.0) for name in names]
        return next(name for name, part in zip(names, busy, strict=True) if part >= TIED_UTILISATION * max(busy))


def split_by_cause(
    piece: PathSegment, network: NetworkAttribution | None, relay: str | None = None
) -> Iterator[CauseInterval]:
    """Split a piece of a critical path by cause; real mode has no known network, but may have a relay's machine."""
    spans = ((max(start, piece.start), min(end, piece.end), name) for start, end, name in piece.delays)
    delays = [CauseInterval(start, end, BottleneckCause(name)) for start, end, name in spans if start < end]
    if piece.ties:  # equal links keep equal parts, wherever the delays fall
        shortened = piece._replace(end=piece.end - sum(delay.end - delay.start for delay in delays))
        return _interrupted(_split_undisturbed(shortened, network, relay), delays)
    if delays and delays[0].start == piece.start and delays[0].end < piece.end:  # the latency follows this delay
        return chain(delays[:1], split_by_cause(piece._replace(start=delays[0].end), network, relay))
    parts = list(_split_undisturbed(piece, network, relay))
    for start, end, cause in delays:
        parts = [each for part in parts for each in split_overlaps(part, [(start, end)], cause.kind)]
    return iter(parts)


def _interrupted(parts: Iterable[CauseInterval], delays: Sequence[CauseInterval]) -> Iterator[CauseInterval]:
    """Insert delays into consecutive intervals; each delay postpones all that follows it."""
    upcoming = deque(delays)
    shift = 0
    for part in parts:
        time = part.start + shift
        while upcoming and upcoming[0].start < part.end + shift:
            delay = upcoming.popleft()
            if time < delay.start:
                yield CauseInterval(time, delay.start, part.cause)
            yield delay
            time = delay.end
            shift += delay.end - delay.start
        if time < part.end + shift:
            yield CauseInterval(time, part.end + shift, part.cause)
    yield from upcoming


def _split_undisturbed(
    piece: PathSegment, network: NetworkAttribution | None, relay: str | None
) -> Iterator[CauseInterval]:
    start, end, rank, event, *_ = piece
    owner = f"rank {rank}"
    if event is None:
        yield CauseInterval(start, end, BottleneckCause(IDLE, owner))
    elif event.kind == "pause":
        yield CauseInterval(start, end, BottleneckCause(event.name))
    elif not piece.is_message:
        yield CauseInterval(start, end, BottleneckCause(cause_kind(event.kind, event.name), owner))
    elif network is None:
        middle = end if relay is None else max(start, end - piece.copying)
        if start < middle:
            yield CauseInterval(start, middle, BottleneckCause(MESSAGES, owner))
        if relay is not None and middle < end:
            yield CauseInterval(middle, end, BottleneckCause(RELAY_COPIES, relay))
    else:
        yield from network.split_message(piece)


def split_redundancy(gradients: CauseInterval, usual: int, redundancy: float) -> Iterator[CauseInterval]:
    """Split an interval of gradient computation into a redundant share and the rest.

    The time beyond `usual` [ns] stays with the rank, because a straggler's delay need not shrink with the load.
    """
    start, end, _ = gradients
    middle = end - int(min(end - start, usual) * (1 - 1 / redundancy))
    yield gradients._replace(end=middle)
    if middle < end:
        yield CauseInterval(middle, end, BottleneckCause(REDUNDANCY))


def split_overlaps(part: CauseInterval, spans: Spans, kind: str) -> Iterator[CauseInterval]:
    """Split an interval and attribute its overlaps with `spans` to a cause of another kind."""
    time = part.start
    for start, end in spans[bisect_right(spans, time, key=itemgetter(1)) :]:
        if start >= part.end:
            break
        if start > time:
            yield CauseInterval(time, start, part.cause)
        yield CauseInterval(max(start, time), time := min(end, part.end), BottleneckCause(kind))
    if time < part.end:
        yield part._replace(start=time)


def cause_kind(activity: str, kernel: str) -> str:
    """Return the kind of cause that a computation is."""
    if activity == "encode":
        return CODING
    return GRADIENTS if kernel in _GRADIENT_KERNELS or kernel.startswith(("forward ", "back ", "script ")) else kernel
