"""A network that the user's code has built, as plain data, so that explaining a run needs none of that code.

Routes are functions, and all pairs of hosts may be too many. So the file has only the routes that the timeline uses.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from pathlib import Path
from typing import Final

import msgspec

from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment
from psgdsim.topologies.base import Link, Multicast, Topology, route_between_hosts

FILE: Final = "network.json"

_RELAY: Final = -1
"""The relay as an end of a route, as in `route_between_hosts`."""


class _StoredLink(msgspec.Struct):
    """A `Link`; JSON has null for an infinite bandwidth."""

    name: str
    bandwidth: float | None
    latency: float
    src: str
    dst: str


class _StoredNetwork(msgspec.Struct):
    """A `Topology`; `host_of` has an entry per rank, and each of `routes` has two hosts and the links between them."""

    hosts: tuple[str, ...]
    switches: tuple[str, ...]
    links: list[_StoredLink]
    multicast: Multicast
    relay_host: int | None
    host_of: list[int]
    routes: list[tuple[int, int, tuple[int, ...]]]
    between_hosts: _StoredNetwork | None

    def topology(self) -> Topology:
        routes = {(src, dst): links for src, dst, links in self.routes}

        def route(src: int, dst: int) -> tuple[int, ...]:
            return routes.get((src, dst), ())

        return Topology(
            self.hosts,
            tuple(Link(link.name, link.bandwidth or math.inf, link.latency, link.src, link.dst) for link in self.links),
            route,
            self.multicast,
            lambda host, is_upload: route(host, _RELAY) if is_upload else route(_RELAY, host),
            self.switches,
            host_of=self.host_of.__getitem__,
            between_hosts=None if self.between_hosts is None else self.between_hosts.topology(),
            relay_host=self.relay_host,
        )


def as_json(experiment: Experiment, outcome: Outcome) -> str | None:
    """Return the content of `network.json`; None if the topology is built in, or the run has not used it."""
    scenario = experiment.scenario
    is_used = bool(outcome.links) or scenario.real.emulate != "none"
    if scenario.topology.part.is_built_in or not is_used:
        return None
    pairs = {(report.rank, event.peer) for report in outcome.reports for event in report.events if event.peer >= 0}
    topology = experiment.topology.build(experiment.num_ranks)
    return msgspec.json.encode(_store(topology, experiment.num_ranks, pairs)).decode() + "\n"


def _store(topology: Topology, num_ranks: int, rank_pairs: Collection[tuple[int, int]]) -> _StoredNetwork:
    host_of = [int(topology.host_of(rank)) for rank in range(num_ranks)]
    pairs = {(host_of[src], host_of[dst]) for src, dst in rank_pairs}
    if len(topology.hosts) > 1:  # a multicast counts for the first link of any route from its sender
        pairs |= {(host, 0 if host else 1) for host in host_of}
    if topology.multicast == "relay":
        pairs |= {(host, _RELAY) for host in host_of}
    both_ways = sorted(pairs | {(dst, src) for src, dst in pairs})
    return _StoredNetwork(
        topology.hosts,
        topology.switches,
        [
            _StoredLink(link.name, float(link.bandwidth), float(link.latency), link.src, link.dst)
            for link in topology.links
        ],
        topology.multicast,
        topology.relay_host,
        host_of,
        [(src, dst, tuple(map(int, route_between_hosts(topology, src, dst)))) for src, dst in both_ways],
        None if topology.between_hosts is None else _store(topology.between_hosts, num_ranks, ()),
    )


def read_network(folder: Path) -> Topology | None:
    """Return the network in a run folder, or None if it has none; raise `ValueError` if the file is damaged."""
    if not (folder / FILE).exists():
        return None
    return msgspec.json.decode((folder / FILE).read_bytes(), type=_StoredNetwork).topology()
