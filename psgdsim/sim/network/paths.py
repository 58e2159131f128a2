"""Paths: the weights, rate bound and delay that a message's route implies for sharing."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from psgdsim.core.network_model import TcpModel
from psgdsim.topologies.base import Topology

MAX_KINDS: Final = 1024
"""The most kinds of routes whose paths are kept; links that change make ever new ones."""


class FlowPath(NamedTuple):
    """A message's route and link-sharing parameters.

    Args:
        route: the links that carry the message's bytes.
        links: all links that the message loads: the route, and the reverse route of the acknowledgements.
        coefficients: the load on each of `links` per unit of the granted rate.
        penalty: the message's rate on a shared bottleneck is proportional to 1 / penalty.
        ceiling: the upper bound on rate times penalty; infinite without a bound.
        weights: coefficients / penalty.
        goodput: payload per bit of the granted rate.
        delay: the delay before the message enters the network [s].
        is_plain: whether the message gets an equal share: each of `links` carries it once, and it has no penalty.
        hops: the route as a tree of hops, for store and forward.
        is_tcp: whether a TCP model applies to the message.
    """

    route: tuple[int, ...]
    links: tuple[int, ...]
    coefficients: tuple[float, ...]
    penalty: float
    ceiling: float
    weights: tuple[float, ...]
    goodput: float
    delay: float
    is_plain: bool
    hops: tuple[Hop, ...] = ()
    is_tcp: bool = False


class MessageRemainder(NamedTuple):
    """The remainder of a message in flight: the delay before entering the links [s], and the bits left."""

    delay: float
    nbits: float


class Hop(NamedTuple):
    """One link of a message's route; `next_hops` holds the indices of the next hops, and is empty at a destination."""

    link: int
    is_first: bool
    next_hops: tuple[int, ...]


def hop_tree(routes: Iterable[Sequence[int]]) -> tuple[Hop, ...]:
    """Return the tree of hops of a message that takes several routes; common prefixes are merged."""
    hop_index: dict[tuple[int, ...], int] = {}  # the index of the hop with which each prefix ends
    next_hops: list[list[int]] = []
    for route in routes:
        for length in range(1, len(route) + 1):
            prefix = tuple(route[:length])
            if prefix in hop_index:
                continue
            if length > 1:
                next_hops[hop_index[prefix[:-1]]].append(len(next_hops))
            hop_index[prefix] = len(next_hops)
            next_hops.append([])
    return tuple(
        Hop(link=prefix[-1], is_first=len(prefix) == 1, next_hops=tuple(next_hops[i]))
        for prefix, i in hop_index.items()
    )


def is_between_devices(topology: Topology, route: Sequence[int]) -> bool:
    """Return whether a route has only the links of `hosts.loopback.per_rank`, which like NVLink carry no TCP."""
    outer = topology.between_hosts
    return outer is not None and min(route, default=-1) >= len(outer.links)


class PathFactory:
    """A factory of paths that uses the links' current bandwidths [bit/s] and latencies [s].

    `tcp` applies to all routes, except those between the devices of one host in `topology`.
    """

    def __init__(
        self,
        bandwidth: Sequence[float],
        latency: Sequence[float],
        tcp: TcpModel | None = None,
        topology: Topology | None = None,
    ) -> None:
        self._bandwidth = bandwidth
        self._latency = latency
        self._tcp = tcp
        self._topology = topology
        self._alike: dict[tuple[float, ...], FlowPath] = {}  # by the bandwidths and latencies along a route

    def between(self, topology: Topology, src: int, dst: int) -> FlowPath:
        """Return the path of a message from host to host, by index."""
        route = topology.route(src, dst)
        if self._tcp is not None and self._tcp.cross_traffic > 0:
            return self.path(route, reverse=topology.route(dst, src))
        return self._path_like_others(route)

    def _path_like_others(self, route: tuple[int, ...]) -> FlowPath:
        """Return `path(route)`, from that of an earlier route over equal links; large networks have few kinds."""
        if len(set(route)) < len(route):
            return self.path(route)
        has_no_tcp = self._topology is not None and is_between_devices(self._topology, route)
        kind = has_no_tcp, *map(self._bandwidth.__getitem__, route), *map(self._latency.__getitem__, route)
        if (alike := self._alike.get(kind)) is None:
            if len(self._alike) >= MAX_KINDS:
                self._alike.clear()
            alike = self._alike[kind] = self.path(route)
        return FlowPath(route, route, *alike[2:])

    def path(self, route: Iterable[int], reverse: Iterable[int] = (), latency: float | None = None) -> FlowPath:
        """Return the path of a message; by default `latency` is the sum over the route [s].

        `reverse` is the route of the acknowledgements, if modelled.
        """
        route = tuple(route)
        if latency is None:
            latency = sum(self._latency[link] for link in route)
        if self._tcp is None or (self._topology is not None and is_between_devices(self._topology, route)):
            return plain_path(route, latency)
        return self._tcp_path(self._tcp, route, reverse, latency)

    def _tcp_path(self, tcp: TcpModel, route: tuple[int, ...], reverse: Iterable[int], latency: float) -> FlowPath:
        """Return the path of a TCP flow.

        As in SimGrid, only a route with latency has a penalty and a window. A flow keeps its initial penalty when a
        link changes, and a link that is down adds nothing to the penalty.
        """
        load = _link_crossings(route)
        for link in reverse:
            load[link] = load.get(link, 0.0) + tcp.cross_traffic
        penalty = 1.0
        bound = math.inf
        if latency > 0:
            open_links = [link for link in route if self._bandwidth[link] > 0]
            if not tcp.fair:
                penalty = latency + sum(8 * tcp.weight_s / self._bandwidth[link] for link in open_links)
            window = tcp.largest_window
            if window is not None:
                bound = 8 * window / (2 * latency)  # one window per round trip
            if tcp.pause_every is not None:
                seconds_per_bit = max((1 / self._bandwidth[link] for link in open_links), default=0.0)
                bound = min(bound, 1 / (seconds_per_bit + tcp.goodput * 2 * latency / (8 * tcp.pause_every)))
        return FlowPath(
            route=route,
            links=tuple(load),
            coefficients=tuple(load.values()),
            penalty=penalty,
            ceiling=bound * penalty,
            weights=tuple(coefficient / penalty for coefficient in load.values()),
            goodput=tcp.goodput,
            delay=latency * tcp.latency_factor,
            is_plain=penalty == 1.0 and tuple(load) == route and set(load.values()) <= {1.0},
            is_tcp=True,
        )


def _link_crossings(route: tuple[int, ...]) -> dict[int, float]:
    """Return the number of times that a route crosses each link."""
    return {link: float(route.count(link)) for link in route}


def plain_path(route: tuple[int, ...], latency: float = 0.0) -> FlowPath:
    """Return the path of a flow that is limited only by its links."""
    if len(set(route)) == len(route):
        ones = (1.0,) * len(route)
        return FlowPath(route, route, ones, 1.0, math.inf, ones, 1.0, latency, is_plain=True)
    load = _link_crossings(route)
    times = tuple(load.values())
    return FlowPath(route, tuple(load), times, 1.0, math.inf, times, 1.0, latency, is_plain=False)


def uncontended_rate(path: FlowPath, bandwidth: Sequence[float]) -> float:
    """Return the rate granted to a message without competing traffic [bit/s]; infinite without a limit."""
    if path.is_plain:
        return min(path.ceiling, *map(bandwidth.__getitem__, path.links), math.inf)
    levels = (bandwidth[link] / weight for link, weight in zip(path.links, path.weights, strict=True))
    return min(path.ceiling, *levels, math.inf) / path.penalty
