"""The warning that a long route runs at full bandwidth, which a TCP connection would not reach."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from psgdsim.base.units import BANDWIDTH, TIME, time_text
from psgdsim.core.network_model import IDLE_TIMEOUT, LINUX_WINDOW, TcpModel, ramp_up_window
from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment, placed_topology
from psgdsim.scenario.schema import Scenario
from psgdsim.topologies.base import TopologyPart

REMEDY: Final = "write network: {tcp: linux} (or nccl, or gloo), or {tcp: unlimited} for RDMA or tuned windows"

MIN_WAN_ROUND_TRIP: Final = 1e-3
"""A shorter round trip is within a data centre, where links that outrun a window use RDMA [s]."""

MAX_LOCAL_HOPS: Final = 16
"""The links of a route within a data centre, at most."""

MIN_ADDED_SHARE: Final = 0.2
"""The window matters if it would add this share to the time of a run."""

MAX_SAMPLED_RANKS: Final = 16
"""The routes between this many ranks, and from each rank to the next, stand for all."""


class LongRoute(NamedTuple):
    """A route that leaves a data centre, with its bandwidth [bit/s] and round trip [s]; `src` is the sending rank."""

    src: int
    links: tuple[int, ...]
    bandwidth: float
    round_trip: float

    @property
    def tcp_rate(self) -> float:
        """The rate of one connection [bit/s]."""
        return 8 * LINUX_WINDOW / self.round_trip

    def window_seconds(self, nbytes: float) -> float:
        """Return the time that the largest window would add to `nbytes` [s]."""
        return 8 * nbytes * (1 / self.tcp_rate - 1 / self.bandwidth) if self.tcp_rate < self.bandwidth else 0.0

    def slow_start_seconds(self, nbytes: float, pause: float) -> float:
        """Return the time that slow start would add to `nbytes` that are sent after a `pause` [s]."""
        if pause <= IDLE_TIMEOUT + self.round_trip:  # the window stays open
            return 0.0
        rate = min(self.bandwidth, self.tcp_rate)
        return ramp_up_window(8 * nbytes, rate, self.round_trip, 8 * TcpModel().first_window)[0]

    @property
    def warning(self) -> str:
        """The warning that the TCP window is not simulated, with the setting that adds the window."""
        rate, bandwidth = (BANDWIDTH.format(_round_3_digits(value)) for value in (self.tcp_rate, self.bandwidth))
        return (
            "network.tcp: times may be far too short: at a round trip of "
            f"{TIME.format(_round_3_digits(self.round_trip))}, one TCP connection carries {rate}, not the route's "
            f"{bandwidth}; {REMEDY}"
        )


def lacks_tcp(scenario: Scenario) -> bool:
    """Whether a route leaves a data centre, and the scenario has made no choice about TCP."""
    return any(_long_routes(scenario, placed_topology(scenario)))


def longest_route(scenario: Scenario) -> LongRoute | None:
    """Return the route that a window would slow down most, whatever is sent; None if none, or if `tcp` is chosen."""
    routes = _window_limited_routes(scenario, placed_topology(scenario))
    return max(routes, key=lambda route: route.bandwidth * route.round_trip, default=None)


def long_link_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn if the bytes that a simulation has sent over a long route would take much longer in one connection."""
    if not outcome.links:
        return None
    sent = {report.rank: report.sent_nbytes for report in outcome.reports}
    carried = {
        route: min(sent.get(route.src, 0), *(outcome.links[link].nbytes for link in route.links))
        for route in _long_routes(experiment.scenario, experiment.topology)
        if route.bandwidth < math.inf
    }
    worst = max(carried, key=lambda route: route.window_seconds(carried[route]), default=None)
    if worst is not None and worst.window_seconds(carried[worst]) > MIN_ADDED_SHARE * outcome.time:
        return worst.warning
    return _slow_start_warning(experiment, outcome, carried)


def count_rounds(experiment: Experiment, outcome: Outcome) -> int:
    """Return how often the first worker has exchanged an update, at least 1."""
    rows = outcome.reports[0].rows if outcome.reports else ()
    return max(1, int(rows[-1]["step"]) // experiment.strategy.steps.period) if rows else 1


def _slow_start_warning(experiment: Experiment, outcome: Outcome, carried: Mapping[LongRoute, int]) -> str | None:
    """Warn if connections would fall idle between rounds, given the bytes that each route has carried."""
    num_rounds = count_rounds(experiment, outcome) * experiment.strategy.updates.fragments
    interval = outcome.time / num_rounds

    def added_seconds(route: LongRoute) -> float:
        nbytes = carried[route] / num_rounds
        pause = interval - 8 * nbytes / route.bandwidth
        if not experiment.strategy.num_servers:  # a collective keeps its connections busy while it waits for latencies
            pause = min(pause, outcome.reports[0].seconds["compute"] / num_rounds)
        return route.slow_start_seconds(nbytes, pause)

    added = max(map(added_seconds, carried), default=0.0)
    if added <= MIN_ADDED_SHARE * interval:
        return None
    return (
        "network.tcp: times may be too short: connections are idle between rounds, so TCP's slow start would add "
        f"about {time_text(added)} to a round of {time_text(interval)}; {REMEDY}"
    )


def _window_limited_routes(scenario: Scenario, part: TopologyPart) -> Iterator[LongRoute]:
    return (route for route in _long_routes(scenario, part) if route.tcp_rate < route.bandwidth < math.inf)


def _long_routes(scenario: Scenario, part: TopologyPart) -> Iterator[LongRoute]:
    if scenario.network.tcp != "none" or scenario.network.model != "fluid":
        return
    topology = part.build(scenario.num_ranks)
    if all(2 * MAX_LOCAL_HOPS * link.latency < MIN_WAN_ROUND_TRIP for link in topology.links):
        return
    for src, dst in _sample_rank_pairs(scenario.num_ranks):
        links = topology.route(topology.host_of(src), topology.host_of(dst))
        route = LongRoute(src, links, topology.bandwidth(links), 2 * topology.latency(links))
        if route.round_trip >= MIN_WAN_ROUND_TRIP:
            yield route


def _sample_rank_pairs(num_ranks: int) -> Iterator[tuple[int, int]]:
    """Yield the pairs of ranks to look at; the last rank may be a server."""
    sampled = {i * (num_ranks - 1) // (MAX_SAMPLED_RANKS - 1) for i in range(MAX_SAMPLED_RANKS)}
    yield from itertools.permutations(sorted(sampled), 2)
    yield from itertools.pairwise(range(num_ranks))


def _round_3_digits(value: float) -> float:
    return float(f"{value:.3g}")
