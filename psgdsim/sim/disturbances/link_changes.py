"""Network changes during a run: link schedules, message delays and background traffic."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from typing import Final, NamedTuple, Protocol

import numpy as np
import simpy

from psgdsim.base import rng
from psgdsim.base.units import horizon
from psgdsim.scenario.disturbances.changes import (
    NO_LINK_EFFECT,
    BackgroundLoad,
    Jitter,
    LinkEffect,
    LinkSchedule,
    LinkUpdate,
    NetworkChange,
    PacketLoss,
)
from psgdsim.scenario.disturbances.link_rows import links_matching
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.disturbance_log import DisturbanceLog
from psgdsim.sim.network.network import SimNetwork
from psgdsim.sim.network.virtual_links import VirtualTopology
from psgdsim.topologies.base import Topology, route_between_ranks

MAX_BACKGROUND: Final = 64
"""The maximum number of messages in flight per source of background traffic."""

LinkIndices = Sequence[int]


class _LinkState(NamedTuple):
    """A link's bandwidth [bit/s] and latency [s]."""

    bandwidth: float
    latency: float


class LinkConditions:
    """The combined effect of all changes and faults on each link.

    `on_down` is called with a link whose bandwidth drops to zero, and `on_up` with a link that recovers.
    """

    def __init__(self, network: SimNetwork, on_down: Callable[[int], None], on_up: Callable[[int], None]) -> None:
        self._network = network
        self._on_down = on_down
        self._on_up = on_up
        self._nominal = network.topology.links
        self._effects: dict[int, dict[int, LinkEffect]] = defaultdict(dict)  # by link, and then by source
        self._num_stops: Counter[int] = Counter()  # by link: the effects whose factor is 0
        self._current = [_LinkState(link.bandwidth, link.latency) for link in self._nominal]

    def set(self, source: int, links: Iterable[int], effect: LinkEffect) -> None:
        """Set or replace the effect of a source (a change or a fault, by index) on `links`."""
        for link in links:
            last = self._effects[link].pop(source, NO_LINK_EFFECT)
            if last.factor == 0:
                self._num_stops[link] -= 1
            if effect != NO_LINK_EFFECT:
                self._effects[link][source] = effect
            if effect.factor == 0:
                self._num_stops[link] += 1
            # A link that stays down keeps its state whatever its other effects are, unless the latency changes.
            stays_down = self._current[link].bandwidth == 0 and self._num_stops[link] > 0
            if not stays_down or last.latency != effect.latency:
                self._update(link)

    def _update(self, link: int) -> None:
        """Pass any change of a link's state on to the network."""
        before = self._current[link]
        state = self._combine_effects(link)
        if state == before:
            return
        self._current[link] = state
        self._network.set_link(link, bandwidth=state.bandwidth, latency=state.latency)
        was_down = before.bandwidth == 0
        is_down = state.bandwidth == 0
        if is_down and not was_down:
            self._on_down(link)
        elif was_down and not is_down:
            self._on_up(link)

    def _combine_effects(self, link: int) -> _LinkState:
        """Combine a link's effects: factors multiply, and the last source that sets a bandwidth or latency wins."""
        bandwidth = self._nominal[link].bandwidth
        latency = self._nominal[link].latency
        factor = 1.0
        for _, effect in sorted(self._effects[link].items()):
            if effect.bandwidth is not None:
                bandwidth = effect.bandwidth
            if effect.latency is not None:
                latency = effect.latency
            factor *= effect.factor
        if not factor:  # on an unlimited link, inf * 0 would be NaN
            return _LinkState(0.0, latency)
        return _LinkState(bandwidth * factor, latency)


class _EffectTarget(Protocol):
    def set(self, source: int, links: LinkIndices, effect: LinkEffect) -> None: ...


class LinkScheduler:
    """A scheduler that applies link schedules as time passes, and calls `request_check` after each change."""

    def __init__(
        self,
        env: VirtualClock,
        topology: Topology,
        conditions: _EffectTarget,
        event_log: DisturbanceLog,
        request_check: Callable[[], None],
    ) -> None:
        self._env = env
        self._topology = topology
        self._conditions = conditions
        self._event_log = event_log
        self._request_check = request_check
        self._links_matching = cache(lambda patterns: links_matching("links", patterns, topology))

    def start(self, source: int, schedule: LinkSchedule) -> None:
        """Start a schedule; entries for time 0 apply immediately."""
        self._advance(source, schedule.repeated_updates())

    def _advance(self, source: int, entries: Iterator[LinkUpdate]) -> None:
        """Apply the entries that are due, and wait for the next one."""
        for entry in entries:
            if entry.time > self._env.now:
                self._schedule_entry(source, entry, entries)
                return
            self._apply(source, entry)

    def _schedule_entry(self, source: int, entry: LinkUpdate, entries: Iterator[LinkUpdate]) -> None:
        def reach() -> None:
            self._apply(source, entry)
            self._advance(source, entries)
            self._request_check()

        self._env.call_first_at(entry.time, reach)

    def _apply(self, source: int, entry: LinkUpdate) -> None:
        links = self._links_matching(entry.links)
        self._conditions.set(source, links, entry.effect)
        names = ", ".join(entry.links)
        self._event_log.end((source, names))
        if entry.effect != NO_LINK_EFFECT and any(self._changes_link(link, entry.effect) for link in links):
            self._event_log.begin((source, names), "change", f"{names}: {entry.effect}")

    def _changes_link(self, link: int, effect: LinkEffect) -> bool:
        """Return whether an effect alone changes a link's nominal bandwidth or latency."""
        nominal = self._topology.links[link]
        changes_bandwidth = effect.bandwidth not in {None, nominal.bandwidth} or effect.factor != 1
        changes_latency = effect.latency not in {None, nominal.latency}
        return changes_bandwidth or changes_latency


class _DelaySource(NamedTuple):
    """A change that delays messages, its index among the scenario's changes, and the affected links."""

    source: int
    change: Jitter | PacketLoss
    links: frozenset[int]


class MessageDelays:
    """The extra delays of messages caused by jitter and packet loss; `has_any` says whether there can be one."""

    def __init__(self, changes: Sequence[NetworkChange], virtual: VirtualTopology, seed: int) -> None:
        self._virtual = virtual
        self._topology = virtual.physical
        self._seed = seed
        self._sources = [
            _DelaySource(i, change, frozenset(links_matching("links", change.links, self._topology)))
            for i, change in enumerate(changes)
            if isinstance(change, Jitter | PacketLoss)
        ]
        self._samplers = cache(self._make_samplers)
        self._loss_window = cache(self._find_loss_window)
        self.has_any = bool(self._sources)

    def __call__(self, src: int, dst: int, nbytes: int) -> float:
        """Draw the delay of one message between two ranks, or a rank and the relay [s]."""
        return sum(delay(nbytes) for delay in self._samplers(src, dst))

    def topology(self, src: int, dsts: Sequence[int], nbytes: int) -> Topology:
        """Return the topology for a message; one that fits in one window is not limited by TCP's long-run rate."""
        if all(nbytes <= self._loss_window(src, dst) for dst in dsts):
            return self._virtual.unlimited
        return self._virtual.topology

    def _find_loss_window(self, src: int, dst: int) -> float:
        """Return the smallest TCP window that packet loss allows between two ranks [byte]; infinite without loss."""
        changes = self._changes_on(route_between_ranks(self._topology, src, dst))
        windows = (change.window(num) for _, change, num in changes if isinstance(change, PacketLoss))
        return min(windows, default=math.inf)

    def _make_samplers(self, src: int, dst: int) -> list[Callable[[int], float]]:
        """Return a function `nbytes -> delay [s]` for each change on the route between two ranks."""
        route = route_between_ranks(self._topology, src, dst)
        rtt = 2 * self._topology.latency(route)
        # Each pair has its own stream, so its delays do not depend on the messages of other pairs.
        return [
            _delay_sampler(change, num, rtt, rng.stream(self._seed, "delay", i, src, dst))
            for i, change, num in self._changes_on(route)
        ]

    def _changes_on(self, route: LinkIndices) -> list[tuple[int, Jitter | PacketLoss, int]]:
        """Return each change that affects a route, with its index and its number of links on the route."""
        return [(i, change, num) for i, change, links in self._sources if (num := len(links.intersection(route)))]


def _delay_sampler(
    change: Jitter | PacketLoss, num: int, rtt: float, generator: np.random.Generator
) -> Callable[[int], float]:
    if isinstance(change, Jitter):
        return lambda _nbytes: change.draw(generator)
    return lambda nbytes: change.delay(num, rtt, nbytes, generator)


class BackgroundTraffic:
    """A generator of traffic that belongs to no rank; `request_check` is called whenever a message starts."""

    def __init__(
        self,
        env: simpy.Environment,
        network: SimNetwork,
        background: BackgroundLoad,
        generator: np.random.Generator,
        request_check: Callable[[], None],
    ) -> None:
        hosts = network.topology.hosts
        self._env = env
        self._network = network
        self._background = background
        self._ends = hosts.index(background.src), hosts.index(background.dst)
        self._generator = generator
        self._request_check = request_check
        self._num_in_flight = 0
        self._schedule_send(background.at)

    def _schedule_send(self, seconds: float) -> None:
        if horizon(self._env.now + seconds) < self._background.until and math.isfinite(seconds):
            self._env.timeout(seconds).callbacks.append(self._send)

    def _send(self, _: simpy.Event) -> None:
        if self._num_in_flight < MAX_BACKGROUND:
            self._num_in_flight += 1
            self._network.send(*self._ends, self._background.nbytes).callbacks.append(self._on_arrival)
        self._schedule_send(self._background.gap(self._generator))
        self._request_check()

    def _on_arrival(self, _: simpy.Event) -> None:
        self._num_in_flight -= 1
