"""The links between a server and its workers, if each direction has one bottleneck and no other contention."""

from __future__ import annotations

import math
from array import array
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from psgdsim.core.network_model import NetworkModel
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.clock import Clock
from psgdsim.sim.network.carriers import FlowCarrier, OnArrival
from psgdsim.sim.network.flow_table import Flow
from psgdsim.sim.network.link_stats import Occupancy
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.processor_sharing import ProcessorSharing
from psgdsim.topologies.base import Topology


class SharedLink(ProcessorSharing[int]):
    """One direction of a server's link, with at most one message per worker.

    The rate of each message is at most `ceiling` [bit/s].
    """

    def __init__(self, capacity: float, ceiling: float, num_workers: int) -> None:
        super().__init__()
        self._capacity, self._ceiling = capacity, ceiling
        self._size = array("d", [0.0]) * num_workers  # bits of the message in flight
        self._total = array("d", [0.0]) * num_workers  # bits of finished messages

    def enter(self, worker: int, nbits: float, now: float) -> None:
        """Add a worker's message."""
        super().enter(worker, nbits, now)
        self._size[worker] = nbits
        self.set_rate(min(self._ceiling, self._capacity / len(self)), now)

    def finish(self) -> int:
        """Remove the message that finishes at `next_finish`, and return its worker."""
        now = self.next_finish
        worker = super().finish()
        self._total[worker] += self._size[worker]
        self.set_rate(min(self._ceiling, self._capacity / max(1, len(self))), now)
        return worker

    def carried(self, now: float) -> Floats:
        """Return the bits that each worker's messages have carried up to `now`."""
        carried, workers = np.array(self._total), np.array(list(self._ends), int)
        size = np.array(self._size)[workers]
        left = np.array(list(self._ends.values())) - self._carried - self.rate * (now - self._since)
        carried[workers] += size - np.clip(left, 0.0, size)
        return carried


@dataclass(frozen=True)
class Direction:
    """The routes from all workers to a server, or back.

    Each message enters after `delay` [s]. It crosses its worker's private links (one row of `own` per worker) and the
    `common` links. `link` models the bottleneck.
    """

    delay: float
    own: Ints
    common: Ints
    link: SharedLink
    routes: tuple[tuple[int, ...], ...]

    @property
    def links(self) -> set[int]:
        """All links that messages cross."""
        return {*self.own.ravel().tolist(), *self.common.tolist()}

    @staticmethod
    def of(topology: Topology, ways: Sequence[tuple[int, int]]) -> Direction | None:
        """Return the direction for these (src, dst) host pairs, or None if their messages would differ in rate."""
        routes = [topology.route(*way) for way in ways]
        num = len(routes)
        counts = np.zeros(len(topology.links), int)
        for route in routes:
            counts[list(route)] += 1
        own = [[link for link in route if counts[link] == 1 and num > 1] for route in routes]
        common = [link for link in dict.fromkeys(routes[0]) if counts[link] == num]
        crossed = [len(own[i]) + len(common) for i in range(num)]
        num_own = {len(each) for each in own}
        if any(len(set(route)) < len(route) for route in routes) or crossed != list(map(len, routes)):
            return None  # a route crosses a link twice, or shares one with some of the others
        if len(num_own) > 1 or (num_own == {0} and num > 1):
            return None  # or two routes are identical
        delays = {topology.latency(route) for route in routes}
        capacity = min((topology.links[link].bandwidth for link in common), default=math.inf)
        ceilings = {topology.bandwidth(each) for each in own}
        are_alike = len(ceilings) == 1 or min(ceilings) >= capacity
        if len(delays) > 1 or not are_alike:
            return None
        link = SharedLink(capacity, min(ceilings), num)
        wide = np.array(own, np.int64).reshape(num, -1)
        return Direction(delays.pop(), wide, np.array(common, np.int64), link, tuple(routes))


class ServerLinks:
    """Both directions between a server and its workers, and their link counters.

    `now` is the time up to which all events have been processed [s].
    """

    def __init__(self, topology: Topology, model: NetworkModel, up: Direction, down: Direction) -> None:
        self.topology, self.model, self.up, self.down = topology, model, up, down
        self.now = 0.0
        self._bandwidth = np.array([link.bandwidth for link in topology.links])
        self._ways = {route: (each.link, i) for each in (up, down) for i, route in enumerate(each.routes)}

    @staticmethod
    def of(experiment: Experiment, topology: Topology) -> ServerLinks | None:
        """Return the server links of an asynchronous server experiment, or None if messages may contend elsewhere."""
        model, num_workers = experiment.scenario.network, experiment.world_size
        if experiment.strategy.engines.arrivals_first is None or experiment.faults or experiment.changes:
            return None
        if model.model != "fluid" or model.tcp_model is not None or model.message_overhead.cpu:
            return None
        server, *hosts = map(topology.host_of, (num_workers, *range(num_workers)))
        up = Direction.of(topology, [(host, server) for host in hosts])
        down = Direction.of(topology, [(server, host) for host in hosts])
        if up is None or down is None:
            return None
        are_apart = up.links.isdisjoint(down.links)
        return ServerLinks(topology, model, up, down) if are_apart else None

    def way(self, route: tuple[int, ...]) -> tuple[SharedLink, int]:
        """Return the bottleneck of a route, and the worker that uses the route."""
        return self._ways[route]

    def counters(self, now: float) -> Floats:
        """Return each link's carried bits and its equivalent busy time at full bandwidth [s], up to `now`."""
        nbits = np.zeros(len(self._bandwidth))
        for each in (self.up, self.down):
            by_worker = each.link.carried(now)
            nbits[each.own] = by_worker[:, None]
            nbits[each.common] = by_worker.sum()
        return np.stack([nbits, nbits / self._bandwidth], 1)


class ServerCarrier(FlowCarrier):
    """The equivalent of `FluidCarrier`, with exactly the floating-point arithmetic of `arrivals_first`.

    The order in which workers arrive can depend on the last bit of a time, and the rest of the run depends on that
    order.
    """

    def __init__(
        self, env: Clock, links: ServerLinks, on_arrival: OnArrival, occupancy: Occupancy | None = None
    ) -> None:
        super().__init__(env, (), (), on_arrival, occupancy)
        self._clock, self._links = env, links
        self._under_way: dict[SharedLink, dict[int, Flow]] = {links.up.link: {}, links.down.link: {}}
        self._due = dict.fromkeys(self._under_way, math.inf)  # the time of each link's next wake-up

    def _admit(self, message: Flow) -> None:
        link, worker = self._links.way(message.path.route)
        self._let_out(link)
        if self.occupancy is not None:
            self.occupancy.enter(message.path.route, self.env.now)
        self._under_way[link][worker] = message
        link.enter(worker, message.nbits, self.env.now)
        self._wait(link)

    def _wait(self, link: SharedLink) -> None:
        """Schedule a wake-up for the current estimate of the next finish time."""
        time = link.next_finish
        if time < self._due[link]:
            self._due[link] = time
            self._clock.at(time, lambda: self._look(link, time))

    def _look(self, link: SharedLink, time: float) -> None:
        if self._due[link] == time:
            self._due[link] = math.inf
            self._let_out(link)
            self._wait(link)

    def _let_out(self, link: SharedLink) -> None:
        """Deliver the messages that have finished by now."""
        while link.next_finish <= self.env.now:
            message = self._under_way[link].pop(link.finish())
            if self.occupancy is not None:
                self.occupancy.leave(message.path.route, self.env.now)
            self.on_arrival(message)

    def give_up(self, message: Flow) -> None:
        """Not supported: runs that can lose messages use `FluidCarrier`."""
        raise NotImplementedError

    def set_bandwidth(self, link: int, bandwidth: float) -> None:
        """Not supported: runs with link changes use `FluidCarrier`."""
        raise NotImplementedError

    def usage(self, now: float) -> Floats:
        """As in `Carrier`."""
        return self._links.counters(now)
