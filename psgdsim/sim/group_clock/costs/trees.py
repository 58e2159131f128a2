"""Cost models of collectives whose messages leave in rounds: trees, recursive doubling, and leaders."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Final, TypeVar

import numpy as np
from numpy.typing import NDArray

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.arrays.spans import RankSpans
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.sim.group_clock.conditions import CollectiveConditions
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel, CollectiveTiming, GroupLayout, LinkDemand
from psgdsim.sim.group_clock.costs.disturbed_traffic import DisturbedTraffic
from psgdsim.sim.group_clock.costs.flows import FlowArrays
from psgdsim.sim.group_clock.costs.rings import PlainRingCost, RingHops
from psgdsim.sim.group_clock.costs.schedules import (
    MessageRound,
    PayloadSizes,
    bulk_ring_rounds,
    reduction_rounds,
    reverse_rounds,
    schedule_rounds,
)
from psgdsim.sim.group_clock.costs.traffic import (
    MessageOrder,
    MessageSpans,
    MessageTimes,
    ScheduledTraffic,
    is_overloaded,
)
from psgdsim.sim.group_clock.costs.windows import CongestionWindows
from psgdsim.sim.group_clock.load import LinkLoad
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.network import SimNetwork
from psgdsim.sim.network.ring_model import predecessor_values

_Number = TypeVar("_Number", bound=np.generic)

ConnectFunction = Callable[[Ints, Ints], tuple[FlowArrays, CongestionWindows | None]]
"""A function from sender and receiver positions to flows and congestion windows."""

NUM_STEPS: Final = 400
NUM_DISTURBED_STEPS: Final = 100
NUM_ROUGH_STEPS: Final = 20
"""The approximate number of rate updates on shared links for a model's `timing`, `rough_ends` and `seconds`."""

FEW_LEADERS: Final = 16
FEW_MESSAGES: Final = 2**16
"""The rings of leaders are a part of the schedule if each has this few members, or all have this few messages."""

NUM_BULKS: Final = 16
"""The number of messages that stand for the parts that a leader of a larger ring sends while others still reduce."""


def scheduled_cost_model(
    network: SimNetwork, connect: ConnectFunction, exchange: CollectiveSpec, groups: GroupLayout, frames: PayloadSizes
) -> CollectiveCostModel:
    """Return the cost model of a collective with one of the patterns in `SCHEDULED_PATTERNS`."""
    if exchange.pattern is CollectivePattern.BROADCAST and groups.members[0, 0] and frames.payload is None:
        raise EngineNotApplicable("strategy (only the root of a broadcast knows its size)")
    has_leaders = exchange.pattern is CollectivePattern.LEADER_ALL_REDUCE
    if has_leaders and not _has_few_leaders(groups.members[:: exchange.group_size]):
        return LeaderRingCost(network, connect, groups, exchange.group_size, frames)
    cost = ScheduledCostModel(network, connect, groups, schedule_rounds(exchange, frames))
    # Each round has whole vectors of all members, so early ones take much of the links from late ones.
    cost.is_fragile = cost.has_shared_rounds and exchange.pattern is CollectivePattern.RECURSIVE_DOUBLING_ALL_REDUCE
    return cost


def _has_few_leaders(leaders: Ints) -> bool:
    return len(leaders) <= FEW_LEADERS or 2 * len(leaders) * leaders.size <= FEW_MESSAGES


class ScheduledCostModel(CollectiveCostModel):
    """The same rounds in each group. Messages of different rounds share links if senders are out of step."""

    def __init__(
        self, network: SimNetwork, connect: ConnectFunction, groups: GroupLayout, rounds: Sequence[MessageRound]
    ) -> None:
        members = groups.members
        self.groups = groups
        self._src = np.concatenate([members[messages.src].ravel() for messages in rounds])
        self._frames = np.concatenate([_round_frames(messages, members.shape[1]) for messages in rounds])
        self._num_lanes = 1 + max(messages.lane for messages in rounds)
        dst = np.concatenate([members[messages.dst].ravel() for messages in rounds])
        pairs, flow = np.unique(self._src * members.size + dst, return_inverse=True)
        flows, self._windows = connect(*np.divmod(pairs, members.size))
        counts = [len(messages.src) * members.shape[1] for messages in rounds]
        lanes = members.size * np.repeat([messages.lane for messages in rounds], counts)
        numbers = np.repeat(np.arange(len(rounds)), counts)
        order = MessageOrder(numbers, lanes + self._src, lanes + dst, self._num_lanes * members.size)
        self._traffic = ScheduledTraffic(flows, flow, network.nbits(self._frames[:, 0]), order)
        # `is_exact` gets the same starts as `timing`.
        self._last_check: tuple[Floats, MessageTimes | None] | None = None
        self.has_shared_rounds = flows.has_sharing
        self.sent = self._sent_by_worker(self._frames)
        self._set_nominal_cost(np.split(np.arange(len(flow)), np.cumsum(counts)[:-1]))

    def _set_nominal_cost(self, rounds: Sequence[Ints]) -> None:
        """Set the attributes that assume that all enter together, given the messages of each round."""
        traffic = self._traffic
        flows = traffic.flows
        rough = sum(
            float((traffic.bottleneck_seconds(messages) + flows.delay[traffic.flow[messages]]).max())
            for messages in rounds
        )
        times = self._shared_times(np.zeros(len(self.sent)), None, rough / self._num_lanes / NUM_ROUGH_STEPS)
        self.seconds = self.groups.group_max(self._end_times(times))
        nbits = np.bincount(traffic.flow, traffic.nbits).astype(float)
        seconds = np.bincount(traffic.flow, times.arrivals - times.enters)
        peak = np.max([traffic.count_per_link(messages) for messages in rounds], axis=0)
        self.load = replace(flows.load(nbits, seconds / nbits), peak_messages=peak.astype(float))
        self.flow_sets = [flows]
        group = self.groups.group_of[flows.src[flows.flow]]
        self.demand = _aggregate_demand(
            group, flows.link, flows.cost * nbits[flows.flow], float(nbits.sum()) / len(self.sent)
        )
        slowest_last = np.argsort(seconds + flows.delay)
        self.peers = np.roll(np.arange(len(self.sent)), -1)
        self.peers[flows.src[slowest_last]] = flows.dst[slowest_last]
        # Receiving counts too, because a report takes the rest of a collective's time for latency.
        self.peer_seconds = self._transfer_seconds(times._replace(begins=times.enters))

    def _sent_by_worker(self, frames: Ints) -> Ints:
        sent = np.zeros((self.groups.members.size, 2), np.int64)
        np.add.at(sent, self._src, frames)
        return sent

    def _end_times(self, times: MessageTimes) -> Floats:
        ends: Floats = times.ends.reshape(self._num_lanes, -1).max(axis=0)
        return ends

    def _transfer_seconds(self, times: MessageTimes) -> Floats:
        """Return how long each worker sends or receives, if sending and receiving overlap within a round [s]."""
        order = self._traffic.order
        per_gate = np.zeros(len(order.clock))
        np.maximum.at(per_gate, order.gates.ravel(), np.tile(times.arrivals - times.begins, 2))
        transfer: Floats = np.bincount(order.clock, per_gate).reshape(self._num_lanes, -1).max(axis=0)
        return transfer

    def _shared_times(self, starts: Floats, windows: CongestionWindows | None, step: float) -> MessageTimes:
        clocks = np.tile(starts, self._num_lanes)
        if not self._traffic.flows.has_sharing:
            return self._traffic.solo_times(clocks, windows)
        return self._traffic.shared_times(clocks, windows, step)

    def _message_spans(self, times: MessageTimes) -> MessageSpans:
        return MessageSpans(self._traffic.flows, self._traffic.flow, times.enters, times.arrivals)

    def _uncontended_times(self, starts: Floats) -> MessageTimes | None:
        """Return the times of the messages if none slows another; None otherwise, and with slow starts."""
        if self._windows is not None:
            return None
        if self._last_check is None or self._last_check[0] is not starts:
            times = self._traffic.solo_times(np.tile(starts, self._num_lanes), None)
            self._last_check = starts, None if is_overloaded(self._message_spans(times)) else times
        return self._last_check[1]

    def _message_times(self, starts: Floats, windows: CongestionWindows | None) -> MessageTimes:
        return self._uncontended_times(starts) or self._shared_times(starts, windows, self.seconds.max() / NUM_STEPS)

    def exact_spans(self, starts: Floats) -> tuple[MessageSpans, Floats] | None:
        """Return the messages' spans and each worker's end time [s]; None if the times are only estimates."""
        times = self._uncontended_times(starts)
        return None if times is None else (self._message_spans(times), self._end_times(times))

    def is_exact(self, starts: Floats, /) -> bool:
        """Return whether the model gives the same times as simulated messages, given the entry times [s]."""
        return self._uncontended_times(starts) is not None

    def timing(self, starts: Floats) -> CollectiveTiming:
        """Return the collective's timing, given when each worker enters [s]."""
        times = self._message_times(starts, self._windows)
        ends = self._end_times(times)
        transfer = np.minimum(ends - starts, self._transfer_seconds(times))
        return CollectiveTiming(ends, transfer, partial(self._exact_transfer, times))

    def _exact_transfer(self, times: MessageTimes, since: Floats) -> Floats:
        pairs = self._src, self._traffic.flows.dst[self._traffic.flow]
        return RankSpans.of_messages(pairs, times.begins, times.arrivals).covered(since, self._end_times(times))

    @cached_property
    def _disturbed_model(self) -> DisturbedTraffic:
        num_crossings = self._traffic.flows.sum_along_routes(np.ones_like(self.load.peak_messages)).sum()
        return DisturbedTraffic(
            self._traffic, min(1.0, max(self.load.peak_messages.sum(), 1.0) / max(num_crossings, 1.0))
        )

    def rough_ends(self, starts: Floats, conditions: CollectiveConditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s]."""
        step = self.seconds.max() / NUM_DISTURBED_STEPS
        return self._end_times(self._disturbed_model.times(np.tile(starts, self._num_lanes), conditions, step))

    def first_lane_ends(self, starts: Floats, last_starts: Floats, *, is_trial: bool = False) -> Floats:
        """Return when each worker ends the first lane, given the earliest times of the last rounds' messages [s].

        A trial leaves the congestion windows unchanged.
        """
        windows = copy.copy(self._windows) if is_trial else self._windows
        earliest = np.pad(last_starts, (len(self._src) - len(last_starts), 0))
        clocks = np.tile(starts, self._num_lanes)
        times = self._traffic.shared_times(clocks, windows, self.seconds.max() / NUM_STEPS, earliest)
        return times.ends[: len(starts)]

    def dry_run(self, starts: Floats, stops: Floats) -> tuple[Ints, Floats]:
        """Return the result of `sent_before`, and when each worker would end without the stops [s]."""
        times = self._message_times(starts, self._windows and self._windows.idle_copy())
        return self._sent_by_worker(self._frames * (times.begins < stops[self._src])[:, None]), self._end_times(times)

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """Return `sent`, counting only messages begun before the sender's time in `stops` [s]."""
        return self.dry_run(starts, stops)[0]


def _round_frames(messages: MessageRound, num_groups: int) -> Ints:
    return np.broadcast_to(messages.frames, (len(messages.src), num_groups, 2)).reshape(-1, 2)


def _aggregate_demand(group: Ints, link: Ints, busy: Floats, nbits: float) -> LinkDemand:
    """Return a demand with one entry for each group and link."""
    width = int(link.max(initial=0)) + 1
    pairs, inverse = np.unique(group * width + link, return_inverse=True)
    return LinkDemand(pairs // width, pairs % width, np.bincount(inverse, busy).astype(float), nbits)


def _merge_demands(demands: Sequence[LinkDemand]) -> LinkDemand:
    group, link, busy, nbits = zip(*demands, strict=True)
    return _aggregate_demand(np.concatenate(group), np.concatenate(link), np.concatenate(busy), sum(nbits))


class LeaderRingCost(CollectiveCostModel):
    """A reduction to the leaders, a ring among the leaders and a broadcast, with one cost model each."""

    def __init__(
        self, network: SimNetwork, connect: ConnectFunction, groups: GroupLayout, group_size: int, frames: PayloadSizes
    ) -> None:
        rounds = reduction_rounds(groups.size, group_size, frames)
        leaders = groups.members[::group_size]
        self.groups = groups
        self._leaders = leaders.ravel()
        self._reduce = up = ScheduledCostModel(network, connect, groups, rounds)
        self._broadcast = down = ScheduledCostModel(network, connect, groups, reverse_rounds(rounds))
        bulks = bulk_ring_rounds(np.arange(0, groups.size, group_size), NUM_BULKS, frames)
        self._with_bulks = partial(ScheduledCostModel, network, connect, groups, rounds + bulks)
        self._hops = _leader_hops(connect, leaders)
        parts = np.broadcast_to(frames.parts(np.arange(len(leaders)), 1, len(leaders)), (*leaders.shape, 2))
        exchange = CollectiveSpec(CollectivePattern.RING_ALL_REDUCE, range(len(leaders)))
        self._make_ring = partial(PlainRingCost, network, exchange, frames=parts)
        self._ring = ring = self._make_ring(self._hops)
        self._part_nbits = float(network.nbits(parts[..., 0]).mean())
        self.has_shared_rounds = up.has_shared_rounds
        self.sent = up.sent + down.sent
        self.sent[self._leaders] += ring.sent
        self.seconds = up.seconds + ring.seconds + down.seconds
        self.load = LinkLoad.sequential([up.load, ring.load, down.load])
        self.flow_sets = [*up.flow_sets, *ring.flow_sets, *down.flow_sets]
        self.demand = _merge_demands([up.demand, ring.demand, down.demand])
        self.peers = self._with_leader_values(up.peers, self._leaders[ring.peers])
        self.peer_seconds = self._with_leader_values(up.peer_seconds, ring.peer_seconds)

    def _with_leader_values(self, per_worker: NDArray[_Number], per_leader: NDArray[_Number]) -> NDArray[_Number]:
        replaced = per_worker.copy()
        replaced[self._leaders] = per_leader
        return replaced

    def is_exact(self, starts: Floats, /) -> bool:
        """Return whether the model gives the same times as simulated messages, given the entry times [s]."""
        if (exact := self._reduce.exact_spans(starts)) is None or not self._ring.is_exact(starts[self._leaders]):
            return False
        up, reduced = exact
        entries = reduced[self._leaders]
        ends = self._ring.timing(entries).ends
        flows = self._hops.flows
        ring = MessageSpans(flows, flows.src, entries + flows.delay, np.minimum(ends, ends[flows.dst]))
        exact = self._broadcast.exact_spans(self._with_leader_values(reduced, ends))
        return exact is not None and not is_overloaded(up, ring, exact[0])

    def timing(self, starts: Floats) -> CollectiveTiming:
        """Return the collective's timing, given when each worker enters [s]."""
        up = self._reduce.timing(starts)
        reduced = up.ends
        if self.has_shared_rounds and not self.is_exact(starts):
            # The ring delays the reduction, which in turn delays the ring.
            trial = self._reduce_with_ring.first_lane_ends(starts, self._bulk_starts(up.ends), is_trial=True)
            reduced = self._reduce_with_ring.first_lane_ends(starts, self._bulk_starts(trial))
        ring = self._ring.timing(reduced[self._leaders])
        down = self._broadcast.timing(self._with_leader_values(reduced, ring.ends))
        transfer = up.transfer + down.transfer
        transfer[self._leaders] += ring.transfer

        def transfer_after(times: Floats) -> Floats:
            seconds = up.idle_transfer(times, is_precise=True) + down.idle_transfer(times, is_precise=True)
            seconds[self._leaders] += ring.idle_transfer(times[self._leaders], is_precise=True)
            return seconds

        return CollectiveTiming(down.ends, transfer, transfer_after)

    def rough_ends(self, starts: Floats, conditions: CollectiveConditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s]."""
        reduced = self._reduce.rough_ends(starts, conditions)
        ends = self._ring.rough_ends(reduced[self._leaders], conditions.subset(self._leaders))
        return self._broadcast.rough_ends(self._with_leader_values(reduced, ends), conditions)

    @cached_property
    def _reduce_with_ring(self) -> ScheduledCostModel:
        """The reduction beside the ring: early leaders send up to a whole vector to one that still reduces."""
        return self._with_bulks()

    def _bulk_starts(self, reduced: Floats) -> Floats:
        """Return when each leader sends the middle part of each bulk, given the ends of the reduction [s]."""
        flows = self._hops.flows
        begins = reduced[self._leaders].reshape(self._ring.groups.members.shape)
        seconds = (flows.delay + self._part_nbits * flows.solo_bit_time).reshape(begins.shape)
        middles = (2 * np.arange(NUM_BULKS) + 1) * len(begins) // (2 * NUM_BULKS)
        starts = []
        for num_phases in np.diff(middles, prepend=0):
            for _ in range(num_phases):
                arrivals = begins + seconds
                begins = np.maximum(arrivals, predecessor_values(arrivals))
            starts.append(begins)
        return np.ravel(starts)

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """Return `sent`, counting only messages begun before the sender's time in `stops` [s]."""
        sent, reduced = self._reduce.dry_run(starts, stops)
        entries = reduced[self._leaders]
        sent[self._leaders] += self._ring.sent_before(entries, stops[self._leaders])
        windows = self._hops.windows
        ends = self._make_ring(self._hops._replace(windows=windows and windows.idle_copy())).timing(entries).ends
        return sent + self._broadcast.sent_before(self._with_leader_values(reduced, ends), stops)


def _leader_hops(connect: ConnectFunction, leaders: Ints) -> RingHops:
    """Return the rings of the columns of `leaders`, whose workers are numbered from 0, row by row."""
    rings = GroupLayout(range(0, leaders.size, leaders.shape[1]), leaders.size)
    flows, windows = connect(leaders, np.roll(leaders, -1, axis=0))
    flows = copy.copy(flows)
    flows.src = rings.members.ravel()
    flows.dst = np.roll(rings.members, -1, axis=0).ravel()
    return RingHops(rings, flows, windows)
