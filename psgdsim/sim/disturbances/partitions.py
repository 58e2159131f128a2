"""Network partitions: links that stay down until ranks time out and lose each other."""

from __future__ import annotations

from bisect import bisect
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property

import simpy

from psgdsim.base.units import TIME
from psgdsim.sim.network.network import Network
from psgdsim.sim.network.transport import Transport


class Partitions:
    """The links that are down, and the ranks that they disconnect after `timeout` [s].

    `look` is called when ranks have lost each other, and `has_parted` records whether any have.
    """

    def __init__(
        self,
        env: simpy.Environment,
        network: Network,
        transport: Transport,
        hosts: Sequence[int],
        timeout: float,
        look: Callable[[], None],
    ) -> None:
        self._env, self._network, self._transport, self._hosts = env, network, transport, hosts
        self._timeout, self._look = timeout, look
        self.has_parted = False
        self._since: dict[int, float] = {}
        self._causes: dict[int, str] = {}
        self._awaited: set[float] = set()
        self._reunions: list[tuple[int, int, Callable[[], None]]] = []

    def expect(self, links: Sequence[int], cause: str) -> None:
        """Record the cause for links that are about to go down."""
        self._causes.update(dict.fromkeys(links, cause))

    def begin(self, link: int) -> None:
        """Record that a link has gone down."""
        self._since[link] = now = float(self._env.now)
        if now not in self._awaited:  # one timer for all links that go down together
            self._awaited.add(now)
            self._env.timeout(self._timeout).callbacks.append(lambda _: self._give_up(now))

    def end(self, link: int) -> None:
        """Record that a link is up again."""
        self._since.pop(link, None)
        self._causes.pop(link, None)
        if self._reunions:
            self._reunite_soon()

    def when_connected(self, rank: int, other: int, act: Callable[[], None]) -> None:
        """Call a function as soon as no link between two ranks is down."""
        self._reunions.append((rank, other, act))
        self._reunite_soon()

    def _reunite_soon(self) -> None:
        self._env.timeout(0).callbacks.append(lambda _: self._reunite())  # after all links that change now

    def _reunite(self) -> None:
        reunions, self._reunions = self._reunions, []
        for rank, other, act in reunions:
            ends = self._hosts[rank], self._hosts[other]
            routes = self._transport.route(*ends), self._transport.route(*ends[::-1])
            if self._first_of(set(self._since), *routes) is None:
                act()
            else:
                self._reunions.append((rank, other, act))

    def look_again(self) -> None:
        """Restart the timeouts, because a restarted rank cannot know how long the links have been down."""
        for link in list(self._since):
            self.begin(link)

    def _give_up(self, since: float) -> None:
        """Disconnect the pairs of ranks whose routes cross a link that has been down since `since`."""
        self._awaited.remove(since)
        out = {link for link, start in self._since.items() if start == since}
        if not out:
            return
        causes = {}
        for rank, other in self._pairs(out):
            ends = self._hosts[rank], self._hosts[other]
            link = self._first_of(out, self._transport.route(*ends), self._transport.route(*ends[::-1]))
            if link is not None:
                causes[rank, other] = self._cause(link)
        self._part(causes)
        if self._network.topology.multicast == "relay":
            self._strand(out, range(len(self._hosts)))
        self._look()

    def _pairs(self, out: set[int]) -> Iterator[tuple[int, int]]:
        """Yield, in order, the rank pairs that may use these links; for access links, only their hosts' pairs."""
        links, ranks = self._network.topology.links, range(len(self._hosts))
        own = [self._apart.get(links[link].src, self._apart.get(links[link].dst)) for link in out]
        concerned = set(ranks if None in own else (rank for each in own for rank in each or ()))
        ordered = sorted(concerned)
        for rank in ranks:
            later = ranks[rank + 1 :] if rank in concerned else ordered[bisect(ordered, rank) :]
            yield from ((rank, other) for other in later)

    @cached_property
    def _apart(self) -> dict[str, list[int]]:
        """The ranks on each host that has a single neighbour; no other rank's messages cross that host's links."""
        topology, near = self._network.topology, defaultdict(set)
        for link in topology.links:
            near[link.src].add(link.dst)
            near[link.dst].add(link.src)
        found: dict[str, list[int]] = {name: [] for name in topology.hosts if len(near[name] - {name}) == 1}
        for rank, host in enumerate(self._hosts):
            if topology.hosts[host] in found:
                found[topology.hosts[host]].append(rank)
        return found

    def _strand(self, out: set[int], ranks: range) -> None:
        """Disconnect each rank that cannot reach the relay from all other ranks, as in real mode."""
        topology = self._network.topology
        for rank in ranks:
            routes = [topology.relay_route(self._hosts[rank], is_upload) for is_upload in (True, False)]
            link = self._first_of(out, *routes)
            if link is not None:
                cause = f"the relay is gone: {self._cause(link)}"
                self._part({(min(rank, other), max(rank, other)): cause for other in ranks if other != rank})
                self._transport.strand(rank, cause)

    def _part(self, causes: Mapping[tuple[int, int], str]) -> None:
        self.has_parted |= bool(causes)
        self._transport.part(causes)

    @staticmethod
    def _first_of(out: set[int], *routes: tuple[int, ...]) -> int | None:
        return next((link for route in routes for link in route if link in out), None)

    def _cause(self, link: int) -> str:
        cause = self._causes.get(link, f"link {self._network.topology.links[link].name} has no bandwidth")
        return f"no heartbeat for {TIME.format(self._timeout)} ({cause})"
