"""Network changes during a run: link schedules, message delays and background traffic."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

import numpy as np
import simpy

from psgdsim.base import rng
from psgdsim.base.units import horizon
from psgdsim.scenario.disturbances.changes import AS_USUAL, Background, Change, Course, Effect, Jitter, Loss, Moment
from psgdsim.scenario.disturbances.link_rows import links_matching
from psgdsim.sim.clock import Clock
from psgdsim.sim.network.network import Network
from psgdsim.sim.network.virtual_links import RELAY, VirtualTopology
from psgdsim.sim.notes import Notes
from psgdsim.topologies.base import Topology

MAX_BACKGROUND: Final = 64
"""The maximum number of messages in flight per source of background traffic."""

Links = Sequence[int]


class LinkConditions:
    """The combined effect of all changes and faults on each link.

    `on_stop` is called with a link whose bandwidth drops to zero, and `on_go` with a link that recovers.
    """

    def __init__(self, network: Network, on_stop: Callable[[int], None], on_go: Callable[[int], None]) -> None:
        self._network, self._on_stop, self._on_go = network, on_stop, on_go
        self._nominal = network.topology.links
        self._effects: dict[int, dict[int, Effect]] = defaultdict(dict)
        self._num_stops: Counter[int] = Counter()
        self._now = [(link.bandwidth, link.latency) for link in self._nominal]

    def set(self, source: int, links: Iterable[int], effect: Effect) -> None:
        """Set the effect of a source (a change or a fault, by index) on links, replacing its previous effect."""
        for link in links:
            before = self._now[link]
            last = self._effects[link].pop(source, AS_USUAL)
            if effect != AS_USUAL:
                self._effects[link][source] = effect
            self._num_stops[link] += (effect.factor == 0) - (last.factor == 0)
            if before[0] == 0 and self._num_stops[link] and last.latency == effect.latency:
                continue  # the link stays down regardless of other effects
            state = self._state(link)
            if state == before:
                continue
            self._now[link] = state
            self._network.set_link(link, bandwidth=state[0], latency=state[1])
            if (state[0] == 0) != (before[0] == 0):
                (self._on_stop if state[0] == 0 else self._on_go)(link)

    def _state(self, link: int) -> tuple[float, float]:
        bandwidth, latency, factor = self._nominal[link].bandwidth, self._nominal[link].latency, 1.0
        for _, effect in sorted(self._effects[link].items()):
            bandwidth = bandwidth if effect.bandwidth is None else effect.bandwidth
            latency = latency if effect.latency is None else effect.latency
            factor *= effect.factor
        return (bandwidth * factor if factor else 0.0), latency


class Courses:
    """The player of link schedules (`Course`); it calls `look` after each change."""

    def __init__(
        self,
        env: Clock,
        topology: Topology,
        conditions: LinkConditions,
        notes: Notes,
        look: Callable[[], None],
    ) -> None:
        self._env, self._topology, self._conditions, self._notes = env, topology, conditions, notes
        self._look = look
        self._known: dict[tuple[str, ...], Links] = {}

    def start(self, source: int, course: Course) -> None:
        """Start a schedule; its entries for time 0 apply immediately."""
        self._go_on(source, course.unfold())

    def _go_on(self, source: int, moments: Iterator[Moment]) -> None:
        for moment in moments:
            if moment.time > self._env.now:
                self._wait(source, moment, moments)
                return
            self._apply(source, moment)

    def _wait(self, source: int, moment: Moment, moments: Iterator[Moment]) -> None:
        def reach() -> None:
            self._apply(source, moment)
            self._go_on(source, moments)
            self._look()

        self._env.at_written(moment.time, reach)

    def _apply(self, source: int, moment: Moment) -> None:
        links = self._known.get(moment.links)
        if links is None:
            links = self._known[moment.links] = links_matching("links", moment.links, self._topology)
        self._conditions.set(source, links, moment.effect)
        names = ", ".join(moment.links)
        self._notes.end((source, names))
        if any(self._matters(link, moment.effect) for link in links):
            self._notes.begin((source, names), "change", f"{names}: {moment.effect}")

    def _matters(self, link: int, effect: Effect) -> bool:
        """Return whether an effect on its own changes a link's nominal bandwidth or latency."""
        nature = self._topology.links[link]
        changes_bandwidth = effect.bandwidth not in {None, nature.bandwidth} or effect.factor != 1
        return changes_bandwidth or effect.latency not in {None, nature.latency}


class Delays:
    """The extra delays of messages caused by jitter and packet loss."""

    def __init__(self, changes: Sequence[Change], virtual: VirtualTopology, seed: int) -> None:
        self._virtual, self._topology, self._seed = virtual, virtual.bare, seed
        self._delaying: list[tuple[int, Jitter | Loss, frozenset[int]]] = [
            (i, change, frozenset(links_matching("links", change.links, self._topology)))
            for i, change in enumerate(changes)
            if isinstance(change, Jitter | Loss)
        ]
        self._known: dict[tuple[int, int], list[Callable[[int], float]]] = {}
        self._windows: dict[tuple[int, int], float] = {}

    @property
    def has_any(self) -> bool:
        """Whether any message can be delayed."""
        return bool(self._delaying)

    def __call__(self, src: int, dst: int, nbytes: int) -> float:
        """Draw the delay of one message between two ranks, or a rank and the relay [s]."""
        known = self._known.get((src, dst))
        if known is None:
            known = self._known[src, dst] = list(self._between(src, dst))
        return sum(delay(nbytes) for delay in known)

    def topology(self, src: int, dsts: Sequence[int], nbytes: int) -> Topology:
        """Return the topology for a message; one that fits in one window is not limited by TCP's long-run rate."""
        are_short = all(nbytes <= self._window(src, dst) for dst in dsts)
        return self._virtual.unlimited if are_short else self._virtual.topology

    def _window(self, src: int, dst: int) -> float:
        if (src, dst) not in self._windows:
            route = self._route(src, dst)
            crossed = [(change, len(links.intersection(route))) for _, change, links in self._delaying]
            windows = [change.window(num) for change, num in crossed if num and isinstance(change, Loss)]
            self._windows[src, dst] = min(windows, default=math.inf)
        return self._windows[src, dst]

    def _between(self, src: int, dst: int) -> Iterator[Callable[[int], float]]:
        route = self._route(src, dst)
        rtt = 2 * self._topology.latency(route)
        for i, change, links in self._delaying:
            num = len(links.intersection(route))
            if num:
                yield _delay(change, num, rtt, rng.stream(self._seed, "delay", i, src, dst))

    def _route(self, src: int, dst: int) -> tuple[int, ...]:
        host_of = self._topology.host_of
        if src == RELAY:
            return self._topology.relay_route(host_of(dst), False)
        if dst == RELAY:
            return self._topology.relay_route(host_of(src), True)
        return self._topology.route(host_of(src), host_of(dst))


def _delay(change: Jitter | Loss, num: int, rtt: float, generator: np.random.Generator) -> Callable[[int], float]:
    if isinstance(change, Jitter):
        return lambda _nbytes: change.draw(generator)
    return lambda nbytes: change.delay(num, rtt, nbytes, generator)


class BackgroundTraffic:
    """A generator of traffic that belongs to no rank; it calls `look` whenever a message starts."""

    def __init__(
        self,
        env: simpy.Environment,
        network: Network,
        background: Background,
        generator: np.random.Generator,
        look: Callable[[], None],
    ) -> None:
        hosts = network.topology.hosts
        self._env, self._network, self._background = env, network, background
        self._ends = hosts.index(background.src), hosts.index(background.dst)
        self._generator, self._look = generator, look
        self._num_under_way = 0
        self._wait(background.at)

    def _wait(self, seconds: float) -> None:
        if horizon(self._env.now + seconds) < self._background.until and math.isfinite(seconds):
            self._env.timeout(seconds).callbacks.append(self._send)

    def _send(self, _: simpy.Event) -> None:
        if self._num_under_way < MAX_BACKGROUND:
            self._num_under_way += 1
            self._network.send(*self._ends, self._background.nbytes).callbacks.append(self._end)
        self._wait(self._background.gap(self._generator))
        self._look()

    def _end(self, _: simpy.Event) -> None:
        self._num_under_way -= 1
