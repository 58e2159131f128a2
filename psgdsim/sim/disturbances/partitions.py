"""Network partitions: links that stay down until ranks time out and lose each other."""

from __future__ import annotations

from bisect import bisect
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple

import simpy

from psgdsim.base.units import TIME
from psgdsim.sim.network.network import Network
from psgdsim.sim.network.transport import Transport


class _Reunion(NamedTuple):
    """An action that waits until no link between two ranks is down."""

    rank: int
    other: int
    act: Callable[[], None]


class Partitions:
    """The links that are down, and the ranks that they disconnect after `timeout` [s].

    `look` is called when ranks have lost each other, and `has_parted` records whether any have. `on_part` gets
    each such pair, the lower rank first, and the time at which its timeout began [s].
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
        self._env = env
        self._network = network
        self._transport = transport
        self._hosts = hosts
        self._timeout = timeout
        self._look = look
        self.has_parted = False
        self.on_part: Callable[[int, int, float], None] = lambda _rank, _other, _since: None
        self._since: dict[int, float] = {}  # for each link that is down, when its timeout began [s]
        self._causes: dict[int, str] = {}
        self._awaited: set[float] = set()  # the start times of the running timeouts [s]
        self._reunions: list[_Reunion] = []

    def expect(self, links: Sequence[int], cause: str) -> None:
        """Record the cause for links that are about to go down."""
        self._causes.update(dict.fromkeys(links, cause))

    def begin(self, link: int) -> None:
        """Record that a link has gone down."""
        now = float(self._env.now)
        self._since[link] = now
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
        self._reunions.append(_Reunion(rank, other, act))
        self._reunite_soon()

    def _reunite_soon(self) -> None:
        self._env.timeout(0).callbacks.append(lambda _: self._reunite())  # after all links that change now

    def _reunite(self) -> None:
        reunions = self._reunions
        self._reunions = []
        for reunion in reunions:
            routes = self.routes(reunion.rank, reunion.other)
            if self._first_of(set(self._since), *routes) is None:
                reunion.act()
            else:
                self._reunions.append(reunion)

    def routes(self, rank: int, other: int) -> list[tuple[int, ...]]:
        """Return the routes between two ranks, in both directions."""
        host = self._hosts[rank]
        other_host = self._hosts[other]
        return [self._transport.route(host, other_host), self._transport.route(other_host, host)]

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
            link = self._first_of(out, *self.routes(rank, other))
            if link is not None:
                causes[rank, other] = self._cause(link)
        self._part(causes)
        if self._network.topology.multicast == "relay":
            self._strand(out, range(len(self._hosts)))
        self._look()

    def _pairs(self, out: set[int]) -> Iterator[tuple[int, int]]:
        """Yield, in order, the pairs of ranks whose routes may cross these links, with the lower rank first."""
        ranks = range(len(self._hosts))
        concerned = self._concerned(out)
        ordered = sorted(concerned)
        for rank in ranks:
            if rank in concerned:
                yield from ((rank, other) for other in ranks[rank + 1 :])
            else:
                yield from ((rank, other) for other in ordered[bisect(ordered, rank) :])

    def _concerned(self, out: set[int]) -> set[int]:
        """Return ranks such that each message that crosses one of these links is from or to one of them."""
        concerned: set[int] = set()
        for index in out:
            link = self._network.topology.links[index]
            if link.src in self._apart:
                concerned.update(self._apart[link.src])
            elif link.dst in self._apart:
                concerned.update(self._apart[link.dst])
            else:  # it is no host's access link, so any route may cross it
                return set(range(len(self._hosts)))
        return concerned

    @cached_property
    def _apart(self) -> dict[str, list[int]]:
        """The ranks on each host that has a single neighbour; no other rank's messages cross that host's links."""
        topology = self._network.topology
        near = defaultdict(set)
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
        if causes:
            self.has_parted = True
        self._transport.part(causes)
        for rank, other in causes:
            self.on_part(rank, other, self._env.now - self._timeout)

    @staticmethod
    def _first_of(out: set[int], *routes: tuple[int, ...]) -> int | None:
        """Return the first link on these routes that is in `out`; None if there is none."""
        return next((link for route in routes for link in route if link in out), None)

    def _cause(self, link: int) -> str:
        cause = self._causes.get(link, f"link {self._network.topology.links[link].name} has no bandwidth")
        return f"no heartbeat for {TIME.format(self._timeout)} ({cause})"
