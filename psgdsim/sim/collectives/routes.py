"""The links that a group's messages take, for cases that have an exact timing model."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Final

import numpy as np

from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.sim.collectives.frames import AllToAllStage
from psgdsim.sim.network.all_to_all_model import StarAllToAll
from psgdsim.sim.network.chunked_ring import ChunkedRing
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.network import SimNetwork
from psgdsim.sim.network.ring_model import RingModel, RingRoutes

MAX_GROUPS: Final = 1024


class GroupRouteCache:
    """A cache of each group's links, which is cleared when a link changes."""

    def __init__(self, network: SimNetwork) -> None:
        self._network = network
        self._num_changes = 0
        self._ring_routes = lru_cache(MAX_GROUPS)(self._find_ring_routes)
        self._stars = lru_cache(MAX_GROUPS)(self._find_star)

    def ring_routes(self, ranks: Sequence[int]) -> RingRoutes | None:
        """Return the paths around a ring; None if two paths share a link, or a path is down."""
        self._clear_if_stale()
        return self._ring_routes(ranks)

    def star(self, ranks: Sequence[int]) -> StarAllToAll | None:
        """Return the links of an all-to-all; None unless the links form a star that `StarAllToAll` models."""
        self._clear_if_stale()
        return self._stars(ranks)

    def shares_copies(self, exchange: CollectiveSpec) -> bool:
        """Return whether several receivers share one copy of a message on a link, which no model covers."""
        return exchange.is_multicast and self._network.topology.multicast != "unicast"

    def ring_model(self, exchange: CollectiveSpec, routes: RingRoutes, frames: Ints) -> RingModel:
        """Return the model of a ring, given the sizes of each member's first message."""
        nbits = self._network.nbits(frames[:, 0])
        if exchange.chunk is None:
            return RingModel(routes, nbits, exchange.num_phases)
        model = self._network.model.for_ring(has_tcp=any(path.is_tcp for path in routes.paths))
        num_laps = model.num_laps(float(frames[:, 1].max()), exchange.chunk)
        return ChunkedRing(routes, nbits, 8.0 * exchange.chunk, num_laps)

    def nbits(self, stage: AllToAllStage) -> Floats:
        """Return the message sizes of an all-to-all in the form that `StarAllToAll` expects [bit]."""
        nbits = self._network.nbits(stage.sizes[..., 0])
        return np.broadcast_to(nbits, (stage.num_members, nbits.shape[1]))

    def _clear_if_stale(self) -> None:
        if self._num_changes != self._network.num_changes:
            self._num_changes = self._network.num_changes
            self._ring_routes.cache_clear()
            self._stars.cache_clear()

    def _find_ring_routes(self, ranks: Sequence[int]) -> RingRoutes | None:
        network = self._network
        hosts = [network.topology.host_of(rank) for rank in ranks]
        paths = [network.path(src, dst) for src, dst in itertools.pairwise([*hosts, hosts[0]])]
        are_up = all(network.bandwidths[link] for path in paths for link in path.links)
        return RingRoutes(paths, network.bandwidths) if are_up and RingRoutes.are_disjoint(paths) else None

    def _find_star(self, ranks: Sequence[int]) -> StarAllToAll | None:
        network = self._network
        ring = self.ring_routes(ranks)
        if network.model.model != "fluid" or ring is None:
            return None
        topology = network.topology
        states = zip(topology.links, network.bandwidths, network.latencies, strict=True)
        links = tuple(replace(link, bandwidth=bandwidth, latency=latency) for link, bandwidth, latency in states)
        hosts = [topology.host_of(rank) for rank in ranks]
        star = StarAllToAll.for_hosts(replace(topology, links=links), hosts, ring.paths[0].goodput)
        tcp = network.model.tcp_model
        return star if star is None or tcp is None or star.is_unhindered_by(tcp) else None
