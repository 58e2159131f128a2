"""Cost models of collectives whose messages leave in rounds: trees, recursive doubling, and leaders."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Final, TypeVar

import numpy as np
from numpy.typing import NDArray

from psgdsim.base.per_rank import Parted
from psgdsim.core.fast_paths import Exchange, Pattern
from psgdsim.sim.arrays.conditions import Conditions
from psgdsim.sim.arrays.load import Load
from psgdsim.sim.arrays.prices.base import Demand, Groups, Passage, Price
from psgdsim.sim.arrays.prices.disturbed_traffic import DisturbedTraffic
from psgdsim.sim.arrays.prices.flows import Flows
from psgdsim.sim.arrays.prices.rings import Hops, PlainRing
from psgdsim.sim.arrays.prices.schedules import Frames, Round, backwards, reduction, ring_in_bulk, rounds_of
from psgdsim.sim.arrays.prices.traffic import Order, Spans, Times, Traffic, overload
from psgdsim.sim.arrays.prices.windows import Windows
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.network import Network
from psgdsim.sim.network.ring_model import from_predecessors

_Number = TypeVar("_Number", bound=np.generic)

Connect = Callable[[Ints, Ints], tuple[Flows, Windows | None]]
"""A function from sender and receiver positions to their flows and congestion windows."""

NUM_STEPS: Final = 400
NUM_DISTURBED_STEPS: Final = 100
NUM_ROUGH_STEPS: Final = 20
"""The approximate number of rate updates on shared links for a model's `timing`, `rough_ends` and `seconds`."""

FEW_LEADERS: Final = 16
FEW_MESSAGES: Final = 2**16
"""The rings of leaders are a part of the schedule if each has this few members, or all have this few messages."""

NUM_BULKS: Final = 16
"""The number of messages that stand for the parts that a leader of a larger ring sends while others still reduce."""


def price_of_rounds(network: Network, connect: Connect, exchange: Exchange, groups: Groups, frames: Frames) -> Price:
    """Return the cost model of a collective with one of the patterns in `SCHEDULED`."""
    if exchange.pattern is Pattern.BROADCAST and groups.places[0, 0] and frames.payload is None:
        raise Parted("strategy (only the root of a broadcast knows its size)")
    if exchange.pattern is Pattern.LEADER_ALL_REDUCE and not _are_few(groups.places[:: exchange.group_size]):
        return ManyLeaders(network, connect, groups, exchange.group_size, frames)
    price = Schedule(network, connect, groups, rounds_of(exchange, frames))
    # Each round has whole vectors of all members, so early ones take much of the links from late ones.
    price.is_fragile = price.has_shared_rounds and exchange.pattern is Pattern.RECURSIVE_DOUBLING_ALL_REDUCE
    return price


def _are_few(leaders: Ints) -> bool:
    return len(leaders) <= FEW_LEADERS or 2 * len(leaders) * leaders.size <= FEW_MESSAGES


class Schedule(Price):
    """The same rounds in each group. Messages of different rounds share links if their senders are out of step."""

    def __init__(self, network: Network, connect: Connect, groups: Groups, rounds: Sequence[Round]) -> None:
        places = groups.places
        self.groups = groups
        self._src = np.concatenate([places[each.src].ravel() for each in rounds])
        self._frames = np.concatenate([_frames_of(each, places.shape[1]) for each in rounds])
        self._num_lanes = 1 + max(each.lane for each in rounds)
        dst = np.concatenate([places[each.dst].ravel() for each in rounds])
        pairs, flow = np.unique(self._src * places.size + dst, return_inverse=True)
        flows, self._windows = connect(*np.divmod(pairs, places.size))
        counts = [len(each.src) * places.shape[1] for each in rounds]
        lanes = places.size * np.repeat([each.lane for each in rounds], counts)
        numbers = np.repeat(np.arange(len(rounds)), counts)
        order = Order(numbers, lanes + self._src, lanes + dst, self._num_lanes * places.size)
        self._traffic = Traffic(flows, flow, network.nbits(self._frames[:, 0]), order)
        self._checked: tuple[Floats, Times | None] | None = None  # `is_exact` gets the same starts as `timing`
        self.has_shared_rounds = flows.has_sharing
        self.sent = self._total(self._frames)
        self._describe(np.split(np.arange(len(flow)), np.cumsum(counts)[:-1]))

    def _describe(self, rounds: Sequence[Ints]) -> None:
        """Set the attributes that assume that all enter together, given the messages of each round."""
        traffic = self._traffic
        flows = traffic.flows
        rough = sum(float((traffic.bottlenecks(each) + flows.delay[traffic.flow[each]]).max()) for each in rounds)
        times = self._shared(np.zeros(len(self.sent)), None, rough / self._num_lanes / NUM_ROUGH_STEPS)
        self.seconds = self.groups.largest(self._ends(times))
        nbits = np.bincount(traffic.flow, traffic.nbits).astype(float)
        seconds = np.bincount(traffic.flow, times.arrivals - times.enters)
        most = np.max([traffic.on_links(each) for each in rounds], axis=0)
        self.load = replace(flows.load(nbits, seconds / nbits), most=most.astype(float))
        group = self.groups.of_worker[flows.src[flows.flow]]
        self.demand = _demand(group, flows.link, flows.cost * nbits[flows.flow], float(nbits.sum()) / len(self.sent))
        slowest_last = np.argsort(seconds + flows.delay)
        self.peers = np.roll(np.arange(len(self.sent)), -1)
        self.peers[flows.src[slowest_last]] = flows.dst[slowest_last]
        # Receiving counts too, because a report takes the rest of a collective's time for latency.
        self.peer_seconds = self._transfer(times._replace(begins=times.enters))

    def _total(self, frames: Ints) -> Ints:
        sent = np.zeros((self.groups.places.size, 2), np.int64)
        np.add.at(sent, self._src, frames)
        return sent

    def _ends(self, times: Times) -> Floats:
        ends: Floats = times.ends.reshape(self._num_lanes, -1).max(axis=0)
        return ends

    def _transfer(self, times: Times) -> Floats:
        """Return how long each worker sends or receives, if it does both at once within a round [s]."""
        order = self._traffic.order
        of_gates = np.zeros(len(order.clock))
        np.maximum.at(of_gates, order.gates.ravel(), np.tile(times.arrivals - times.begins, 2))
        transfer: Floats = np.bincount(order.clock, of_gates).reshape(self._num_lanes, -1).max(axis=0)
        return transfer

    def _shared(self, starts: Floats, windows: Windows | None, step: float) -> Times:
        clocks = np.tile(starts, self._num_lanes)
        if not self._traffic.flows.has_sharing:
            return self._traffic.alone(clocks, windows)
        return self._traffic.shared(clocks, windows, step)

    def _spans(self, times: Times) -> Spans:
        return Spans(self._traffic.flows, self._traffic.flow, times.enters, times.arrivals)

    def _unhindered(self, starts: Floats) -> Times | None:
        """Return the times of the messages if none slows another; None otherwise, and with slow starts."""
        if self._windows is not None:
            return None
        if self._checked is None or self._checked[0] is not starts:
            times = self._traffic.alone(np.tile(starts, self._num_lanes), None)
            self._checked = starts, None if overload(self._spans(times)) else times
        return self._checked[1]

    def _times(self, starts: Floats, windows: Windows | None) -> Times:
        return self._unhindered(starts) or self._shared(starts, windows, self.seconds.max() / NUM_STEPS)

    def exact_spans(self, starts: Floats) -> tuple[Spans, Floats] | None:
        """Return the messages' spans and each worker's end time [s]; None if these are estimates."""
        times = self._unhindered(starts)
        return None if times is None else (self._spans(times), self._ends(times))

    def is_exact(self, starts: Floats, /) -> bool:
        """Return whether the model's times equal those of simulated messages, given the entry times [s]."""
        return self._unhindered(starts) is not None

    def passage(self, starts: Floats) -> Passage:
        """Return the collective's timing, given when each worker enters [s]."""
        times = self._times(starts, self._windows)
        ends = self._ends(times)
        return Passage(ends, np.minimum(ends - starts, self._transfer(times)))

    @cached_property
    def _disturbed(self) -> DisturbedTraffic:
        num_crossings = self._traffic.flows.along_routes(np.ones_like(self.load.most)).sum()
        return DisturbedTraffic(self._traffic, min(1.0, max(self.load.most.sum(), 1.0) / max(num_crossings, 1.0)))

    def course(self, starts: Floats, conditions: Conditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s]."""
        step = self.seconds.max() / NUM_DISTURBED_STEPS
        return self._ends(self._disturbed.times(np.tile(starts, self._num_lanes), conditions, step))

    def ends_beside(self, starts: Floats, of_last: Floats, *, is_trial: bool = False) -> Floats:
        """Return when each worker ends the first lane, given the earliest times of the last rounds' messages [s].

        A trial leaves the congestion windows as they are.
        """
        windows = copy.copy(self._windows) if is_trial else self._windows
        earliest = np.pad(of_last, (len(self._src) - len(of_last), 0))
        clocks = np.tile(starts, self._num_lanes)
        times = self._traffic.shared(clocks, windows, self.seconds.max() / NUM_STEPS, earliest)
        return times.ends[: len(starts)]

    def rehearse(self, starts: Floats, stops: Floats) -> tuple[Ints, Floats]:
        """Return the result of `sent_before`, and when each worker would end without the stops [s]."""
        times = self._times(starts, self._windows and self._windows.idle())
        return self._total(self._frames * (times.begins < stops[self._src])[:, None]), self._ends(times)

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """Return `sent` if each worker begins no further message from its time in `stops` on [s]."""
        return self.rehearse(starts, stops)[0]


def _frames_of(messages: Round, num_groups: int) -> Ints:
    return np.broadcast_to(messages.frames, (len(messages.src), num_groups, 2)).reshape(-1, 2)


def _demand(group: Ints, link: Ints, busy: Floats, nbits: float) -> Demand:
    """Return a demand with one entry for each group and link."""
    width = int(link.max(initial=0)) + 1
    pairs, which = np.unique(group * width + link, return_inverse=True)
    return Demand(pairs // width, pairs % width, np.bincount(which, busy).astype(float), nbits)


def _joined(demands: Sequence[Demand]) -> Demand:
    group, link, busy, nbits = zip(*demands, strict=True)
    return _demand(np.concatenate(group), np.concatenate(link), np.concatenate(busy), sum(nbits))


class ManyLeaders(Price):
    """A reduction to the leaders, their ring and a broadcast, each with its own cost model."""

    def __init__(self, network: Network, connect: Connect, groups: Groups, group_size: int, frames: Frames) -> None:
        rounds = reduction(groups.size, group_size, frames)
        leaders = groups.places[::group_size]
        self.groups = groups
        self._leaders = leaders.ravel()
        self._up = up = Schedule(network, connect, groups, rounds)
        self._down = down = Schedule(network, connect, groups, backwards(rounds))
        bulks = ring_in_bulk(np.arange(0, groups.size, group_size), NUM_BULKS, frames)
        self._with_bulks = partial(Schedule, network, connect, groups, rounds + bulks)
        self._hops = _hops_among(connect, leaders)
        parts = np.broadcast_to(frames.parts(np.arange(len(leaders)), 1, len(leaders)), (*leaders.shape, 2))
        exchange = Exchange(Pattern.RING_ALL_REDUCE, range(len(leaders)))
        self._ring_on = partial(PlainRing, network, exchange, frames=parts)
        self._ring = ring = self._ring_on(self._hops)
        self._part_nbits = float(network.nbits(parts[..., 0]).mean())
        self.has_shared_rounds = up.has_shared_rounds
        self.sent = up.sent + down.sent
        self.sent[self._leaders] += ring.sent
        self.seconds = up.seconds + ring.seconds + down.seconds
        self.load = Load.in_turn([up.load, ring.load, down.load])
        self.demand = _joined([up.demand, ring.demand, down.demand])
        self.peers = self._with_leaders(up.peers, self._leaders[ring.peers])
        self.peer_seconds = self._with_leaders(up.peer_seconds, ring.peer_seconds)

    def _with_leaders(self, of_workers: NDArray[_Number], of_leaders: NDArray[_Number]) -> NDArray[_Number]:
        replaced = of_workers.copy()
        replaced[self._leaders] = of_leaders
        return replaced

    def is_exact(self, starts: Floats, /) -> bool:
        """Return whether the model's times equal those of simulated messages, given the entry times [s]."""
        if (found := self._up.exact_spans(starts)) is None or not self._ring.is_exact(starts[self._leaders]):
            return False
        up, reduced = found
        entries = reduced[self._leaders]
        ends = self._ring.passage(entries).ends
        flows = self._hops.flows
        ring = Spans(flows, flows.src, entries + flows.delay, np.minimum(ends, ends[flows.dst]))
        found = self._down.exact_spans(self._with_leaders(reduced, ends))
        return found is not None and not overload(up, ring, found[0])

    def passage(self, starts: Floats) -> Passage:
        """Return the collective's timing, given when each worker enters [s]."""
        up = self._up.passage(starts)
        reduced = up.ends
        if self.has_shared_rounds and not self.is_exact(starts):
            # The ring delays the reduction, which in turn delays the ring.
            trial = self._up_beside_ring.ends_beside(starts, self._begins_of_bulks(up.ends), is_trial=True)
            reduced = self._up_beside_ring.ends_beside(starts, self._begins_of_bulks(trial))
        ring = self._ring.passage(reduced[self._leaders])
        down = self._down.passage(self._with_leaders(reduced, ring.ends))
        transfer = up.transfer + down.transfer
        transfer[self._leaders] += ring.transfer
        return Passage(down.ends, transfer)

    def course(self, starts: Floats, conditions: Conditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s]."""
        reduced = self._up.course(starts, conditions)
        ends = self._ring.course(reduced[self._leaders], conditions.among(self._leaders))
        return self._down.course(self._with_leaders(reduced, ends), conditions)

    @cached_property
    def _up_beside_ring(self) -> Schedule:
        """The reduction beside the ring: early leaders send up to a whole vector to one that still reduces."""
        return self._with_bulks()

    def _begins_of_bulks(self, reduced: Floats) -> Floats:
        """Return when each leader sends the middle part of each bulk, given the ends of the reduction [s]."""
        flows = self._hops.flows
        begins = reduced[self._leaders].reshape(self._ring.groups.places.shape)
        seconds = (flows.delay + self._part_nbits * flows.pace_alone).reshape(begins.shape)
        middles = (2 * np.arange(NUM_BULKS) + 1) * len(begins) // (2 * NUM_BULKS)
        of_bulks = []
        for num_phases in np.diff(middles, prepend=0):
            for _ in range(num_phases):
                arrivals = begins + seconds
                begins = np.maximum(arrivals, from_predecessors(arrivals))
            of_bulks.append(begins)
        return np.ravel(of_bulks)

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """Return `sent` if each worker begins no further message from its time in `stops` on [s]."""
        sent, reduced = self._up.rehearse(starts, stops)
        entries = reduced[self._leaders]
        sent[self._leaders] += self._ring.sent_before(entries, stops[self._leaders])
        windows = self._hops.windows
        ends = self._ring_on(self._hops._replace(windows=windows and windows.idle())).passage(entries).ends
        return sent + self._down.sent_before(self._with_leaders(reduced, ends), stops)


def _hops_among(connect: Connect, leaders: Ints) -> Hops:
    """Return the rings of the columns of `leaders`, whose workers are numbered from 0, row by row."""
    rings = Groups(range(0, leaders.size, leaders.shape[1]), leaders.size)
    flows, windows = connect(leaders, np.roll(leaders, -1, axis=0))
    flows = copy.copy(flows)
    flows.src = rings.places.ravel()
    flows.dst = np.roll(rings.places, -1, axis=0).ravel()
    return Hops(rings, flows, windows)
