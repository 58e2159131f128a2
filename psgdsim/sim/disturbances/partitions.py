"""Network partitions: links that stay down until ranks time out and lose each other."""

from __future__ import annotations

from bisect import bisect
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple

import simpy

from psgdsim.base.units import TIME
from psgdsim.sim.network.network import SimNetwork
from psgdsim.sim.network.transport import SimTransport
from psgdsim.topologies.base import route_between_ranks


class _ReconnectWaiter(NamedTuple):
    """An action that waits until no link between two ranks is down."""

    rank: int
    other: int
    action: Callable[[], None]


class PartitionTracker:
    """The links that are down, and the ranks that are therefore disconnected after `timeout` [s].

    `request_check` is called when ranks have lost each other, and `has_disconnected` records whether any have.
    `on_disconnect` gets each such pair, the lower rank first, and the time at which the pair's timeout began [s].
    """

    def __init__(
        self,
        env: simpy.Environment,
        network: SimNetwork,
        transport: SimTransport,
        hosts: Sequence[int],
        timeout: float,
        request_check: Callable[[], None],
    ) -> None:
        self._env = env
        self._network = network
        self._transport = transport
        self._hosts = hosts
        self._timeout = timeout
        self._request_check = request_check
        self.has_disconnected = False
        self.on_disconnect: Callable[[int, int, float], None] = lambda _rank, _other, _since: None
        self._down_since: dict[int, float] = {}  # for each link that is down, when its timeout began [s]
        self._causes: dict[int, str] = {}
        self._timer_starts: set[float] = set()  # the start times of the running timeouts [s]
        self._waiters: list[_ReconnectWaiter] = []

    def record_cause(self, links: Sequence[int], cause: str) -> None:
        """Record the cause for links that are about to go down."""
        self._causes.update(dict.fromkeys(links, cause))

    def on_link_down(self, link: int) -> None:
        """Record that a link has gone down."""
        now = float(self._env.now)
        self._down_since[link] = now
        if now not in self._timer_starts:  # one timer for all links that go down together
            self._timer_starts.add(now)
            self._env.timeout(self._timeout).callbacks.append(lambda _: self._on_timeout(now))

    def on_link_up(self, link: int) -> None:
        """Record that a link is up again."""
        self._down_since.pop(link, None)
        self._causes.pop(link, None)
        if self._waiters:
            self._notify_soon()

    def when_connected(self, rank: int, other: int, action: Callable[[], None]) -> None:
        """Call a function as soon as no link between two ranks is down."""
        self._waiters.append(_ReconnectWaiter(rank, other, action))
        self._notify_soon()

    def _notify_soon(self) -> None:
        self._env.timeout(0).callbacks.append(lambda _: self._notify_waiters())  # after all links that change now

    def _notify_waiters(self) -> None:
        waiters = self._waiters
        self._waiters = []
        for waiter in waiters:
            routes = self.routes(waiter.rank, waiter.other)
            if self._first_down_link(set(self._down_since), *routes) is None:
                waiter.action()
            else:
                self._waiters.append(waiter)

    def routes(self, rank: int, other: int) -> list[tuple[int, ...]]:
        """Return the routes between two ranks, in both directions."""
        return [route_between_ranks(self._network.topology, *ends) for ends in ((rank, other), (other, rank))]

    def restart_timeouts(self) -> None:
        """Restart the timeouts, because a restarted rank cannot know how long the links have been down."""
        for link in list(self._down_since):
            self.on_link_down(link)

    def _on_timeout(self, since: float) -> None:
        """Disconnect the pairs of ranks whose routes cross a link that has been down since `since`."""
        self._timer_starts.remove(since)
        down = {link for link, start in self._down_since.items() if start == since}
        if not down:
            return
        causes = {}
        for rank, other in self._candidate_pairs(down):
            link = self._first_down_link(down, *self.routes(rank, other))
            if link is not None:
                causes[rank, other] = self._timeout_reason(link)
        self._disconnect(causes)
        if self._network.topology.multicast == "relay":
            self._isolate_from_relay(down, range(len(self._hosts)))
        self._request_check()

    def _candidate_pairs(self, down: set[int]) -> Iterator[tuple[int, int]]:
        """Yield, in order, the pairs of ranks whose routes may cross a link in `down`, lower rank first."""
        ranks = range(len(self._hosts))
        affected = self._affected_ranks(down)
        ordered = sorted(affected)
        for rank in ranks:
            others = ranks[rank + 1 :] if rank in affected else ordered[bisect(ordered, rank) :]
            yield from ((rank, other) for other in others)

    def _affected_ranks(self, down: set[int]) -> set[int]:
        """Return a set of ranks with the sender or receiver of every message that crosses a link in `down`."""
        affected: set[int] = set()
        for index in down:
            link = self._network.topology.links[index]
            if link.src in self._leaf_host_ranks:
                affected.update(self._leaf_host_ranks[link.src])
            elif link.dst in self._leaf_host_ranks:
                affected.update(self._leaf_host_ranks[link.dst])
            else:  # it is no host's access link, so any route may cross it
                return set(range(len(self._hosts)))
        return affected

    @cached_property
    def _leaf_host_ranks(self) -> dict[str, list[int]]:
        """The ranks on each host that has a single neighbour; no other rank's messages cross that host's links."""
        topology = self._network.topology
        neighbours = defaultdict(set)
        for link in topology.links:
            neighbours[link.src].add(link.dst)
            neighbours[link.dst].add(link.src)
        ranks: dict[str, list[int]] = {name: [] for name in topology.hosts if len(neighbours[name] - {name}) == 1}
        for rank, host in enumerate(self._hosts):
            if topology.hosts[host] in ranks:
                ranks[topology.hosts[host]].append(rank)
        return ranks

    def _isolate_from_relay(self, down: set[int], ranks: range) -> None:
        """Disconnect each rank that cannot reach the relay from all other ranks, as in real mode."""
        topology = self._network.topology
        for rank in ranks:
            routes = [topology.relay_route(self._hosts[rank], is_upload) for is_upload in (True, False)]
            link = self._first_down_link(down, *routes)
            if link is not None:
                cause = f"the relay is gone: {self._timeout_reason(link)}"
                self._disconnect({(min(rank, other), max(rank, other)): cause for other in ranks if other != rank})
                self._transport.cancel_relay_uploads(rank, cause)

    def _disconnect(self, causes: Mapping[tuple[int, int], str]) -> None:
        if causes:
            self.has_disconnected = True
        self._transport.disconnect(causes)
        for rank, other in causes:
            self.on_disconnect(rank, other, self._env.now - self._timeout)

    @staticmethod
    def _first_down_link(down: set[int], *routes: tuple[int, ...]) -> int | None:
        """Return the first link on `routes` that is in `down`; None if there is none."""
        return next((link for route in routes for link in route if link in down), None)

    def _timeout_reason(self, link: int) -> str:
        cause = self._causes.get(link, f"link {self._network.topology.links[link].name} has no bandwidth")
        return f"no heartbeat for {TIME.format(self._timeout)} ({cause})"
