"""A cache with one cost model per collective, payload shape, set of members and state of the links."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from typing import cast

import numpy as np

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.lazy import jax
from psgdsim.base.types import Payload
from psgdsim.core.collectives.neighbours import GossipGraph
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.sim.collectives.frames import (
    AllToAllStage,
    all_to_all_stages,
    first_frames,
    part_frame_sizes,
    part_lengths,
)
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel, GroupLayout
from psgdsim.sim.group_clock.costs.bursts import BurstCostModel, GossipCostModel, MessageBurst
from psgdsim.sim.group_clock.costs.flows import FlowArrays
from psgdsim.sim.group_clock.costs.pairs import MAX_SAMPLING_ERROR, LinkBundles, sample_pairs
from psgdsim.sim.group_clock.costs.rings import ChunkedRingCost, PlainRingCost, RingHops, StreamRingCost
from psgdsim.sim.group_clock.costs.schedules import SCHEDULED_PATTERNS, PayloadSizes
from psgdsim.sim.group_clock.costs.trees import scheduled_cost_model
from psgdsim.sim.group_clock.costs.windows import CongestionWindows
from psgdsim.sim.group_clock.link_states import NetworkState
from psgdsim.sim.group_clock.links import NetworkTimeline
from psgdsim.sim.network.max_min import Ints
from psgdsim.sim.ranks.frame_sizes import FrameSizeCache
from psgdsim.sim.values import Value
from psgdsim.sim.values.shapes import BlankValue


class ScatteredPart(BlankValue):
    """The first worker's result of a reduce-scatter; all workers' `lengths` may differ by one."""

    __slots__ = ("lengths",)

    def __init__(self, vector: Value, lengths: Ints) -> None:
        super().__init__((int(lengths[0]), *vector.shape[1:]), vector.dtype)
        self.lengths = lengths


@dataclass
class _StateCosts:
    """The flows and cost models for one state of the links."""

    state: NetworkState
    flows: dict[Hashable, FlowArrays] = field(default_factory=dict)
    costs: dict[Hashable, CollectiveCostModel] = field(default_factory=dict)


class CostCache:
    """The cost models of the collectives among `ranks`; a worker's position is its index in `ranks`."""

    def __init__(
        self, links: NetworkTimeline, ranks: Ints, *, has_only_streams: bool, is_precise: bool = False
    ) -> None:
        self._links = links
        self._network = network = links.network
        self._ranks = ranks
        self._hosts = np.array([network.topology.host_of(rank) for rank in ranks.tolist()])
        self._has_only_streams = has_only_streams
        self._is_precise = is_precise
        self._sizes = FrameSizeCache()
        self._groups: dict[Sequence[int], GroupLayout] = {}
        self._windows: dict[Hashable, CongestionWindows] = {}
        self._for_state = lru_cache(links.cache_size)(_StateCosts)
        self.select_state(links.cost_state_at(0.0))

    def select_state(self, state: NetworkState) -> CostCache:
        """Select the state of the links for the next collectives, and return this cache."""
        self._current = self._for_state(state)
        return self

    def forget(self) -> None:
        """Drop all cached cost models."""
        self._for_state.cache_clear()
        self.select_state(self._current.state)

    def shift_last_use(self, seconds: float) -> None:
        """Shift each connection's last use by `seconds`, after steps with the same traffic were skipped."""
        for windows in self._windows.values():
            windows.last_used = windows.last_used + seconds

    def cost_model(self, exchange: CollectiveSpec, value: Payload) -> CollectiveCostModel:
        """Return the cost model of the first worker's collective, run by all groups at once."""
        key = exchange, self._payload_key(value)
        cost = self._current.costs.get(key)
        if cost is None:
            cost = self._current.costs[key] = self._build_cost_model(exchange, value)
        return cost

    def _payload_key(self, value: Payload) -> Hashable:
        if isinstance(value, ScatteredPart):
            return value.code, value.lengths.tobytes()
        if isinstance(value, Value):
            return value.code
        return self._sizes.measure(value), *(leaf.code for leaf in jax.tree.leaves(value) if isinstance(leaf, Value))

    def result_shapes(self, exchange: CollectiveSpec, value: Payload) -> Payload:
        """Return the shapes of the first worker's result."""
        num = len(exchange.ranks)
        match exchange.pattern:
            case CollectivePattern.RING_REDUCE_SCATTER:
                groups = self._group_layout(exchange.ranks)
                return ScatteredPart(value, groups.by_worker(self._part_lengths(groups, value)))
            case CollectivePattern.RING_ALL_GATHER if isinstance(value, ScatteredPart):
                return [
                    BlankValue((int(value.lengths[position]), *value.shape[1:]), value.dtype)
                    for position in exchange.ranks
                ]
            case CollectivePattern.RING_ALL_GATHER | CollectivePattern.ALL_GATHER:
                return [value] * num
            case CollectivePattern.GATHER_STACKED:
                return jax.tree.map(lambda leaf: BlankValue((num, *leaf.shape), leaf.dtype), value)
        return value

    def copy_cost(self, pairs: Sequence[tuple[int, int]], payloads: Sequence[Payload]) -> CollectiveCostModel:
        """Return the cost model of sending all payloads at once for each (sender, receiver) pair of ranks."""
        src, dst = np.searchsorted(self._ranks, pairs).repeat(len(payloads), axis=0).T
        frames = np.array([self._sizes.measure(payload) for payload in payloads] * len(pairs))
        return BurstCostModel(self._group_layout(range(len(self._ranks))), [self._make_burst(src, dst, frames)])

    def gossip_cost(self, graph: GossipGraph, payload: Payload) -> GossipCostModel:
        """Return the cost model of sending a payload along each edge of a graph."""
        sizes = self._sizes.measure(payload)
        if (graph, sizes) not in self._current.costs:
            src, dst = np.array([(src, dst) for dst, sources in enumerate(graph.sources) for src in sources]).T
            burst = self._make_burst(src, dst, np.tile(sizes, (len(src), 1)))
            if burst.windows is not None and burst.windows.always_fit(burst.nbits):
                burst.windows = None
            self._current.costs[graph, sizes] = GossipCostModel(self._group_layout(range(len(self._ranks))), [burst])
        return cast(GossipCostModel, self._current.costs[graph, sizes])

    def _group_layout(self, first: Sequence[int]) -> GroupLayout:
        if first not in self._groups:
            self._groups[first] = GroupLayout(first, len(self._ranks))
        return self._groups[first]

    def _flows_and_windows(self, src: Ints, dst: Ints) -> tuple[FlowArrays, CongestionWindows | None]:
        key = src.shape, src.tobytes(), dst.tobytes()
        if key not in self._current.flows:
            self._links.apply(self._current.state)
            self._current.flows[key] = FlowArrays(self._network, self._current.state, self._hosts, src, dst)
        tcp = self._network.model.tcp_model
        if tcp is not None and tcp.slow_start and key not in self._windows:
            flows = self._current.flows[key]
            first = np.where(flows.is_tcp, 8.0 * tcp.first_window, np.inf).reshape(src.shape)
            self._windows[key] = CongestionWindows(first, flows.cpu, flows.shared_routes())
        return self._current.flows[key], self._windows.get(key)

    def _build_cost_model(self, exchange: CollectiveSpec, value: Payload) -> CollectiveCostModel:
        groups = self._group_layout(exchange.ranks)
        pattern = exchange.pattern
        if pattern.is_ring:
            return self._ring_cost(exchange, groups, value)
        if pattern in SCHEDULED_PATTERNS:
            scattered = value.lengths[groups.members[0]] if isinstance(value, ScatteredPart) else None
            frames = PayloadSizes(self._sizes.measure, value, scattered)
            return scheduled_cost_model(self._network, self._flows_and_windows, exchange, groups, frames)
        if exchange.is_multicast and self._network.topology.multicast != "unicast":
            raise EngineNotApplicable("topology.multicast")
        stages = all_to_all_stages(self._sizes.measure, pattern, value, groups.size)
        return BurstCostModel(groups, [self._all_to_all(groups, stage) for stage in stages], is_dense=True)

    # --- rings ------------------------------------------------------------------------------------------------

    def _ring_cost(self, exchange: CollectiveSpec, groups: GroupLayout, value: Payload) -> CollectiveCostModel:
        hops = RingHops(
            groups, *self._flows_and_windows(groups.members, np.roll(groups.members, -1, axis=0)), self._is_precise
        )
        frames = self._first_frames(exchange.pattern, groups, value)
        if exchange.chunk is None:
            return PlainRingCost(self._network, exchange, hops, frames)
        if exchange.pattern is CollectivePattern.RING_PASS or self._has_only_streams or not hops.flows.are_disjoint:
            return StreamRingCost(self._network, exchange, hops, frames)
        return ChunkedRingCost(self._network, exchange, hops, frames)

    def _first_frames(self, pattern: CollectivePattern, groups: GroupLayout, value: Payload) -> Ints:
        if pattern is not CollectivePattern.RING_ALL_GATHER:
            return first_frames(
                pattern, part_frame_sizes(self._sizes.measure, value, self._part_lengths(groups, value))
            )
        if isinstance(value, ScatteredPart):
            return part_frame_sizes(self._sizes.measure, value, value.lengths[groups.members])
        return np.broadcast_to(self._sizes.measure(value), (*groups.members.shape, 2))

    def _part_lengths(self, groups: GroupLayout, vector: Value) -> Ints:
        firsts = groups.members[0]
        lengths = vector.lengths[firsts] if isinstance(vector, ScatteredPart) else np.full_like(firsts, vector.shape[0])
        return part_lengths(lengths, groups.size)

    # --- bursts -----------------------------------------------------------------------------------------------

    def _make_burst(self, src: Ints, dst: Ints, frames: Ints) -> MessageBurst:
        sent = np.zeros((len(self._ranks), 2), np.int64)
        np.add.at(sent, src, frames)
        return MessageBurst(*self._flows_and_windows(src, dst), self._network.nbits(frames[:, 0]), sent)

    def _all_to_all(self, groups: GroupLayout, stage: AllToAllStage) -> MessageBurst:
        members = groups.members
        src, dst, weight = sample_pairs(groups)
        nbits = self._network.nbits(stage.frames[src, dst, 0]).repeat(members.shape[1])
        sent = groups.by_worker(np.broadcast_to(stage.sent[:, None], (*members.shape, 2)))
        burst = MessageBurst(*self._flows_and_windows(members[src].ravel(), members[dst].ravel()), nbits, sent, weight)
        if weight > 1 and self._network.topology.twins:
            burst.balance_over(self._link_bundles, self._flows_per_route(groups))
        if weight > 1 and burst.sampling_error > MAX_SAMPLING_ERROR:  # as in a torus or a full mesh
            raise EngineNotApplicable("topology")
        return burst

    def _flows_per_route(self, groups: GroupLayout) -> float:
        """Return how many messages of an all-to-all go from one host to another."""
        hosts = np.array([self._network.topology.by_host.host_of(rank) for rank in self._ranks.tolist()])
        senders = len(hosts) / len(np.unique(hosts))
        receivers = groups.size / len(np.unique(hosts[groups.members[:, 0]]))
        return senders * receivers

    @cached_property
    def _link_bundles(self) -> LinkBundles:
        return LinkBundles(self._network.topology)
