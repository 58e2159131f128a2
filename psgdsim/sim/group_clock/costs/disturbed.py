"""Rough models of messages and rings, which follow the `CollectiveConditions` of a collective."""

from __future__ import annotations

from functools import cached_property, lru_cache, partial
from typing import Final, cast

import numpy as np

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.sim.group_clock.conditions import CollectiveConditions, TimesByState
from psgdsim.sim.group_clock.costs.base import GroupLayout
from psgdsim.sim.group_clock.costs.flows import FlowArrays
from psgdsim.sim.group_clock.costs.windows import CongestionWindows
from psgdsim.sim.group_clock.delays import DelayEffects, RandomDelays
from psgdsim.sim.group_clock.link_states import NetworkState
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.ring_model import predecessor_values

NUM_CACHED_STATES: Final = 16
"""The number of states of the links whose times a model keeps."""

MAX_BLOCKS: Final = 64
"""A larger ring is followed in this many blocks of neighbours, which costs about 1 % of accuracy."""


class RoughMessages:
    """One message of `nbits` bits on each of `flows`; each message waits for all others on the same links.

    A message may stand for `num_turns` equal, consecutive messages.

    Attributes:
        delay: the time before each message enters the links.
        window_seconds: each message's minimum time, given TCP's window.
        seconds: each message's time on its slowest link.
        effects: the effects of random delays.
        loss_seconds: each message's minimum time, given packet loss.
    """

    def __init__(self, flows: FlowArrays, nbits: Floats, num_turns: int | Ints = 1) -> None:
        self.flows = flows
        self._num_turns = num_turns
        self.effects = lru_cache(1)(self._find_effects)
        self.loss_seconds = lru_cache(1)(self._find_loss_seconds)
        self._nbits = nbits
        self.delay: TimesByState = lru_cache(NUM_CACHED_STATES)(flows.delay_in)
        self.window_seconds: TimesByState = lru_cache(NUM_CACHED_STATES)(
            lambda state: nbits * flows.tcp_bit_time_in(state)
        )
        self.seconds: TimesByState = lru_cache(NUM_CACHED_STATES)(self._find_seconds)

    def _find_seconds(self, state: NetworkState) -> Floats:
        flows = self.flows
        work = flows.work_in(state, self._nbits)
        return flows.seconds_in(state, flows.sum_per_link(work)[flows.link] if flows.has_sharing else work)

    def _find_effects(self, delays: RandomDelays) -> DelayEffects:
        return delays.effects_on(self.flows, self._nbits / 8 / self._num_turns)

    def _find_loss_seconds(self, delays: RandomDelays) -> Floats:
        routes = self.flows.shared_routes()
        nbits = self._nbits if routes is None else np.bincount(routes, self._nbits)[routes]
        return nbits / self.flows.goodput / self.effects(delays).rates

    def signature(self, state: NetworkState) -> Floats:
        """Return a time for each message that changes with both latency and bandwidth [s]."""
        return self.delay(state) + self.seconds(state)

    def after_jitter(self, begins: Floats, delays: RandomDelays | None) -> Floats:
        """Return the times [s] with newly drawn random delays."""
        return begins if delays is None else begins + delays.draw(self.effects(delays).pools, 1)[0]

    def arrivals(self, begins: Floats, conditions: CollectiveConditions, shares: Floats | float = 1.0) -> Floats:
        """Return when `shares` of the messages arrive [s]; each keeps its initial latency and window."""
        return self.carry(self.after_jitter(begins, conditions.delays), conditions, shares)

    def carry(self, begins: Floats, conditions: CollectiveConditions, shares: Floats | float = 1.0) -> Floats:
        """Return `arrivals` for times that already include the random delays."""
        minimum = conditions.values_at(begins, self.window_seconds)
        if conditions.delays is not None:
            minimum = np.maximum(minimum, self.loss_seconds(conditions.delays))
        factor = shares if conditions.stretch is None else shares * conditions.stretch[self.flows.src]
        enters = begins + conditions.values_at(begins, self.delay)
        return conditions.finish_times(enters, lambda state: factor * np.maximum(self.seconds(state), minimum))


class QueuedMessages(RoughMessages):
    """Messages that count `weight` times; a message arrives after its transfer time, once its queues drain.

    Args:
        queue: the queue of each entry of the flows' matrix.
        work: the time of each entry in its queue, in the state of the flows [s].

    Attributes:
        shared_seconds: each message's time if it waits for all others on its links; `seconds` is its time alone.
    """

    def __init__(self, flows: FlowArrays, nbits: Floats, weight: float, queue: Ints, work: Floats) -> None:
        super().__init__(flows, nbits)
        self._weight = weight
        self._is_queued = work > 0
        self._share = work[self._is_queued] / (flows.cost * nbits[flows.flow])[self._is_queued]
        self._queues, self._queue = np.unique(queue[self._is_queued], return_inverse=True)
        self._totals: TimesByState = lru_cache(NUM_CACHED_STATES)(self._find_totals)
        self.shared_seconds: TimesByState = lru_cache(NUM_CACHED_STATES)(super()._find_seconds)

    @staticmethod
    def on_links(flows: FlowArrays, nbits: Floats) -> QueuedMessages:
        """Return single messages, with one queue per link."""
        work = flows.cost * nbits[flows.flow] if flows.has_sharing else np.zeros_like(flows.cost)
        return QueuedMessages(flows, nbits, 1.0, flows.link, work)

    def _find_seconds(self, state: NetworkState) -> Floats:
        return self.flows.seconds_in(state, self.flows.work_in(state, self._nbits, self._weight))

    def _find_loss_seconds(self, delays: RandomDelays) -> Floats:
        seconds = super()._find_loss_seconds(delays)
        if self._weight > 1 and seconds.any():  # a sample does not show how many messages share each route
            raise EngineNotApplicable("changes (loss)")
        return seconds

    def _find_totals(self, state: NetworkState) -> Floats:
        """Return the time of each queue; infinite if a partition stops most of the queue's messages."""
        flows = self.flows
        work = self._share * flows.work_in(state, self._nbits, self._weight)[self._is_queued]
        num_cut = np.bincount(self._queue, flows.are_cut_in(state)[flows.flow[self._is_queued]])
        return np.where(2 * num_cut > np.bincount(self._queue), np.inf, np.bincount(self._queue, work))

    def carry(self, begins: Floats, conditions: CollectiveConditions, shares: Floats | float = 1.0) -> Floats:
        """Return when each message arrives [s]."""
        arrivals = super().carry(begins, conditions, shares)
        if self.flows.are_disjoint or not len(self._queues):
            return arrivals
        flow = self.flows.flow[self._is_queued]
        firsts = np.full(len(self._queues), np.inf)
        np.minimum.at(firsts, self._queue, (begins + conditions.values_at(begins, self.delay))[flow])
        stretch = 1.0 if conditions.stretch is None else conditions.stretch.mean()
        drained = conditions.finish_times(firsts, lambda state: stretch * self._totals(state))
        np.maximum.at(arrivals, flow, drained[self._queue])
        return arrivals


class CoarseRing:
    """A coarse model of the rings of all groups; `nbits` is the size of a part in each ring.

    A block of k neighbours counts as one member with the block's slowest hop, and k phases count as one.
    """

    def __init__(
        self, groups: GroupLayout, flows: FlowArrays, windows: CongestionWindows | None, nbits: Floats, num_phases: int
    ) -> None:
        self._windows = windows
        self._nbits = nbits
        self._groups = groups
        self._flows = flows
        self._num_phases = num_phases
        self._streams = RoughMessages(flows, num_phases * np.tile(nbits, groups.size), num_phases)
        num_blocks = min(groups.size, MAX_BLOCKS)
        self._block_of = np.arange(groups.size) * num_blocks // groups.size
        self._firsts = np.searchsorted(self._block_of, np.arange(num_blocks))
        self._num_strides = round(num_phases * num_blocks / groups.size)
        self._stride_seconds = lru_cache(NUM_CACHED_STATES)(self._find_stride_seconds)

    @cached_property
    def _flat_indices(self) -> Ints:
        """Each worker's flat index in an array with a row for each block and a column for each group."""
        num_groups = self._groups.members.shape[1]
        return self._groups.by_worker(np.add.outer(self._block_of * num_groups, np.arange(num_groups)))

    def _hop_seconds(self, delays: RandomDelays | None, state: NetworkState) -> Floats:
        streams = self._streams
        total = np.maximum(streams.seconds(state), streams.window_seconds(state))
        if delays is not None:
            total = np.maximum(total, streams.loss_seconds(delays))
        return (streams.delay(state) + total / self._num_phases).reshape(self._groups.members.shape)

    def _find_stride_seconds(self, delays: RandomDelays | None, state: NetworkState) -> Floats:
        slowest = np.maximum.reduceat(self._hop_seconds(delays, state), self._firsts)
        return slowest * (self._num_phases / self._num_strides)

    def ends(self, starts: Floats, conditions: CollectiveConditions) -> Floats:
        """Return when each worker ends [s]."""
        members = self._groups.members
        delays = conditions.delays
        stretch = 1.0 if conditions.stretch is None else conditions.stretch[members[0]]
        times = np.maximum.reduceat(starts[members], self._firsts)
        for _ in range(self._num_strides):
            arrivals = conditions.finish_times(times, lambda state: stretch * self._stride_seconds(delays, state))
            times = conditions.ready_times(np.maximum(arrivals, predecessor_values(arrivals)), self._flat_indices)
        if delays is not None:
            hops = conditions.values_at(starts[members], partial(self._hop_seconds, delays))
            hops = np.where(hops < np.inf, hops, self._hop_seconds(delays, self._flows.state))
            times = times + self._num_phases * self._delay_per_phase(stretch * hops, delays)
        return times.take(self._flat_indices)

    def _delay_per_phase(self, hops: Floats, delays: RandomDelays) -> Floats:
        """Return each ring's random delay per phase [s], sampled on a small ring around the slowest hop."""
        pools = self._streams.effects(delays).pools.reshape(-1, *hops.shape)
        num = len(self._firsts)
        slowest = (hops + delays.means(pools)).argmax(axis=0)
        rows = (slowest + np.arange(-num // 2, num // 2)[:, None]) % len(hops)
        near = np.take_along_axis(hops, rows, axis=0)
        latency = np.take_along_axis(self._flows.delay.reshape(hops.shape), rows, axis=0)
        drawn = delays.draw(np.take_along_axis(pools, rows[None], axis=1), self._num_strides)
        sample_seconds = partial(self._sample_seconds, rows, near, latency)
        added = sample_seconds(drawn) - sample_seconds(np.zeros_like(drawn))
        return np.maximum(added / self._num_strides, 0.0)

    def _sample_seconds(self, rows: Ints, hops: Floats, latency: Floats, drawn: Floats) -> Floats:
        """Return the time of small rings [s]; a delay may leave connections idle, which then repeat the slow start."""
        message = self._nbits, latency, np.maximum(hops - latency, 0.0) / self._nbits
        windows = self._windows and self._windows.warm_sample(rows, *message)
        times = np.zeros_like(hops)
        for delay in drawn:
            arrivals = times + hops + delay + (windows.extra_delay(times + delay, *message) if windows else 0.0)
            times = np.maximum(arrivals, predecessor_values(arrivals))
        return cast(Floats, times.max(axis=0))
