"""A cache with one cost model per collective, payload shape, set of members and state of the links."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from functools import cached_property, lru_cache

import numpy as np

from psgdsim.base.lazy import jax
from psgdsim.base.per_rank import Parted
from psgdsim.base.types import Payload
from psgdsim.core.fast_paths import Exchange, Pattern
from psgdsim.sim.arrays.link_states import LinkState
from psgdsim.sim.arrays.links import Links
from psgdsim.sim.arrays.prices.base import Groups, Price
from psgdsim.sim.arrays.prices.bursts import Burst, Rounds
from psgdsim.sim.arrays.prices.flows import Flows
from psgdsim.sim.arrays.prices.pairs import MAX_SAMPLING_ERROR, Bundles, pairs_of
from psgdsim.sim.arrays.prices.rings import Hops, PlainRing, RingInChunks, Streams
from psgdsim.sim.arrays.prices.schedules import SCHEDULED, Frames
from psgdsim.sim.arrays.prices.trees import price_of_rounds
from psgdsim.sim.arrays.prices.windows import Windows
from psgdsim.sim.collectives.frames import Stage, first_frames, frames_of, part_lengths, stages_of
from psgdsim.sim.network.max_min import Ints
from psgdsim.sim.ranks.frame_sizes import FrameSizes
from psgdsim.sim.values import Value
from psgdsim.sim.values.shapes import Blank


class Part(Blank):
    """The first worker's result of a reduce-scatter; all workers' `lengths` may differ by one."""

    __slots__ = ("lengths",)

    def __init__(self, vector: Value, lengths: Ints) -> None:
        super().__init__((int(lengths[0]), *vector.shape[1:]), vector.dtype)
        self.lengths = lengths


@dataclass
class _Known:
    """The flows and cost models for one state of the links."""

    state: LinkState
    flows: dict[Hashable, Flows] = field(default_factory=dict)
    prices: dict[Hashable, Price] = field(default_factory=dict)


class Catalog:
    """The cost models of the collectives among `ranks`; a worker's position is its index in `ranks`."""

    def __init__(self, links: Links, ranks: Ints, *, has_only_streams: bool) -> None:
        self._links = links
        self._network = network = links.network
        self._ranks = ranks
        self._hosts = np.array([network.topology.host_of(rank) for rank in ranks.tolist()])
        self._has_only_streams = has_only_streams
        self._sizes = FrameSizes()
        self._groups: dict[Sequence[int], Groups] = {}
        self._windows: dict[Hashable, Windows] = {}
        self._known_in = lru_cache(links.num_kept)(_Known)
        self.use(links.priced_at(0.0))

    def use(self, state: LinkState) -> None:
        """Select the state of the links for the next collectives."""
        self._known = self._known_in(state)

    def forget(self) -> None:
        """Drop all cached cost models."""
        self._known_in.cache_clear()
        self.use(self._known.state)

    def shift(self, seconds: float) -> None:
        """Move the last use of each connection, because steps that use it alike were skipped."""
        for windows in self._windows.values():
            windows.used = windows.used + seconds

    def price(self, exchange: Exchange, value: Payload) -> Price:
        """Return the cost model of the first worker's collective, run by all groups at once."""
        key = exchange, self._shape_of(value)
        price = self._known.prices.get(key)
        if price is None:
            price = self._known.prices[key] = self._find(exchange, value)
        return price

    def _shape_of(self, value: Payload) -> Hashable:
        if isinstance(value, Part):
            return value.code, value.lengths.tobytes()
        if isinstance(value, Value):
            return value.code
        return self._sizes.of(value), *(leaf.code for leaf in jax.tree.leaves(value) if isinstance(leaf, Value))

    def result(self, exchange: Exchange, value: Payload) -> Payload:
        """Return the shapes of the first worker's result."""
        num = len(exchange.ranks)
        match exchange.pattern:
            case Pattern.RING_REDUCE_SCATTER:
                groups = self._groups_of(exchange.ranks)
                return Part(value, groups.flat(self._part_lengths(groups, value)))
            case Pattern.RING_ALL_GATHER if isinstance(value, Part):
                return [Blank((int(value.lengths[place]), *value.shape[1:]), value.dtype) for place in exchange.ranks]
            case Pattern.RING_ALL_GATHER | Pattern.ALL_GATHER:
                return [value] * num
            case Pattern.GATHER_STACKED:
                return jax.tree.map(lambda leaf: Blank((num, *leaf.shape), leaf.dtype), value)
        return value

    def copies(self, pairs: Sequence[tuple[int, int]], payloads: Sequence[Payload]) -> Price:
        """Return the cost model of sending all payloads at once from each pair's first rank to its second."""
        src, dst = np.searchsorted(self._ranks, pairs).repeat(len(payloads), axis=0).T
        frames = np.array([self._sizes.of(payload) for payload in payloads] * len(pairs))
        return Rounds(self._groups_of(range(len(self._ranks))), [self._burst(src, dst, frames)])

    def _groups_of(self, first: Sequence[int]) -> Groups:
        if first not in self._groups:
            self._groups[first] = Groups(first, len(self._ranks))
        return self._groups[first]

    def _connect(self, src: Ints, dst: Ints) -> tuple[Flows, Windows | None]:
        key = src.shape, src.tobytes(), dst.tobytes()
        if key not in self._known.flows:
            self._links.apply(self._known.state)
            self._known.flows[key] = Flows(self._network, self._known.state, self._hosts, src, dst)
        tcp = self._network.model.tcp_model
        if tcp is not None and tcp.slow_start and key not in self._windows:
            flows = self._known.flows[key]
            self._windows[key] = Windows(8.0 * tcp.first_window, src.shape, flows.cpu, flows.shared_routes())
        return self._known.flows[key], self._windows.get(key)

    def _find(self, exchange: Exchange, value: Payload) -> Price:
        groups = self._groups_of(exchange.ranks)
        pattern = exchange.pattern
        if pattern.is_ring:
            return self._ring(exchange, groups, value)
        if pattern in SCHEDULED:
            frames = Frames(self._sizes.of, value, value.lengths[groups.places[0]] if isinstance(value, Part) else None)
            return price_of_rounds(self._network, self._connect, exchange, groups, frames)
        if pattern is Pattern.ALL_GATHER and self._network.topology.multicast != "unicast":
            raise Parted("topology.multicast")
        stages = stages_of(self._sizes.of, pattern, value, groups.size)
        return Rounds(groups, [self._all_to_all(groups, stage) for stage in stages], is_dense=True)

    # --- rings ------------------------------------------------------------------------------------------------

    def _ring(self, exchange: Exchange, groups: Groups, value: Payload) -> Price:
        hops = Hops(groups, *self._connect(groups.places, np.roll(groups.places, -1, axis=0)))
        frames = self._first_frames(exchange.pattern, groups, value)
        if exchange.chunk is None:
            return PlainRing(self._network, exchange, hops, frames)
        if exchange.pattern is Pattern.RING_PASS or self._has_only_streams or not hops.flows.are_apart:
            return Streams(self._network, exchange, hops, frames)
        return RingInChunks(self._network, exchange, hops, frames)

    def _first_frames(self, pattern: Pattern, groups: Groups, value: Payload) -> Ints:
        if pattern is not Pattern.RING_ALL_GATHER:
            return first_frames(pattern, frames_of(self._sizes.of, value, self._part_lengths(groups, value)))
        if isinstance(value, Part):
            return frames_of(self._sizes.of, value, value.lengths[groups.places])
        return np.broadcast_to(self._sizes.of(value), (*groups.places.shape, 2))

    def _part_lengths(self, groups: Groups, vector: Value) -> Ints:
        firsts = groups.places[0]
        lengths = vector.lengths[firsts] if isinstance(vector, Part) else np.full_like(firsts, vector.shape[0])
        return part_lengths(lengths, groups.size)

    # --- bursts -----------------------------------------------------------------------------------------------

    def _burst(self, src: Ints, dst: Ints, frames: Ints) -> Burst:
        sent = np.zeros((len(self._ranks), 2), np.int64)
        np.add.at(sent, src, frames)
        return Burst(*self._connect(src, dst), self._network.nbits(frames[:, 0]), sent)

    def _all_to_all(self, groups: Groups, stage: Stage) -> Burst:
        places = groups.places
        src, dst, weight = pairs_of(groups)
        nbits = self._network.nbits(stage.frames[src, dst, 0]).repeat(places.shape[1])
        sent = groups.flat(np.broadcast_to(stage.sent[:, None], (*places.shape, 2)))
        burst = Burst(*self._connect(places[src].ravel(), places[dst].ravel()), nbits, sent, weight)
        if weight > 1 and self._network.topology.twins:
            burst.spread(self._bundles, self._flows_per_route(groups))
        if weight > 1 and burst.sampling_error > MAX_SAMPLING_ERROR:  # as in a torus or a full mesh
            raise Parted("topology")
        return burst

    def _flows_per_route(self, groups: Groups) -> float:
        """Return how many messages of an all-to-all go from one host to another."""
        hosts = np.array([self._network.topology.by_host.host_of(rank) for rank in self._ranks.tolist()])
        senders = len(hosts) / len(np.unique(hosts))
        receivers = groups.size / len(np.unique(hosts[groups.places[:, 0]]))
        return senders * receivers

    @cached_property
    def _bundles(self) -> Bundles:
        return Bundles(self._network.topology)
