"""The paths and fluid-model rates of many messages, as arrays."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Final

import numpy as np

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.sim.group_clock.link_states import NetworkState
from psgdsim.sim.group_clock.load import LinkLoad
from psgdsim.sim.network.max_min import Bools, Floats, Ints, fair_levels
from psgdsim.sim.network.network import SimNetwork

MAX_EXACT_CHANGES: Final = 24
COARSE_STEP: Final = 0.05
"""After `MAX_EXACT_CHANGES` rate changes, changes within this share of the time so far count as one."""


class FlowArrays:
    """One flow from each worker position `src[i]` to `dst[i]`; `hosts` has each position's host.

    The `network` is in the given `state`.

    Attributes:
        is_tcp: whether the TCP model applies to each flow.
        goodput: each flow's payload per bit on a link.
        cpu: the time that a message takes on the sender's and the receiver's CPUs [s].
        delay: `cpu` plus the time before each flow enters the links [s].
        penalty: each flow's share of a bottleneck is proportional to `1 / penalty`.
        flow: the flow of each entry in the sparse matrix of flows and loaded links.
        link: the link of each entry.
        cost: the link's busy time per bit of the flow, for each entry [s].
    """

    def __init__(self, network: SimNetwork, state: NetworkState, hosts: Ints, src: Ints, dst: Ints) -> None:
        self.src = src.ravel()
        self.dst = dst.ravel()
        self.has_sharing = network.model.model == "fluid"
        self.num_links = len(network.bandwidths)
        self._src_host = hosts[self.src]
        self._dst_host = hosts[self.dst]
        paths = list(map(network.path, self._src_host.tolist(), self._dst_host.tolist()))
        self.cpu = 2 * float(network.model.message_overhead.cpu)
        self.delay: Floats = self.cpu + np.array([path.delay for path in paths], float)
        self.flow = np.repeat(np.arange(len(paths)), [len(path.links) for path in paths])
        self.link = _flatten(path.links for path in paths).astype(np.int64)
        self.state = state
        self._bandwidth = state.bandwidth
        self._tcp = network.model.tcp_model
        self.is_tcp: Bools = np.array([path.is_tcp for path in paths])
        self.goodput: Floats = np.array([path.goodput for path in paths])
        self.penalty = np.array([path.penalty for path in paths])
        self._ceiling = np.array([path.ceiling for path in paths])
        self._coefficient = _flatten(path.coefficients for path in paths)
        self.cost = self.cost_in(state)
        self._is_fifo = network.model.model == "fifo"
        self._has_bursts = network.model.burst is not None
        self._refuse_queues()

    def _refuse_queues(self) -> None:
        """Raise `EngineNotApplicable` if whole messages would queue, because times then depend on the order."""
        if self._is_fifo and not self.are_disjoint:
            raise EngineNotApplicable("network.model")
        if self._has_bursts and not self.are_disjoint:
            raise EngineNotApplicable("network.burst")
        if self.cpu and max(np.bincount(hosts).max() for hosts in (self._src_host, self._dst_host)) > 1:
            raise EngineNotApplicable("network.message_overhead.cpu")

    def shared_routes(self) -> Ints | None:
        """Return a route index per flow, equal between the same hosts; None if no flows share a route."""
        routes, numbers = np.unique(np.array([self._src_host, self._dst_host]), axis=1, return_inverse=True)
        return numbers.ravel() if routes.shape[1] < len(self.src) else None

    @cached_property
    def are_disjoint(self) -> bool:
        """Whether no link is loaded by two flows, or crossed twice by one."""
        return bool(np.bincount(self.link).max(initial=0) <= 1 and self._coefficient.max(initial=0) < 2)

    @cached_property
    def solo_bit_time(self) -> Floats:
        """The time per bit of each flow without competing flows [s]."""
        return self._route_seconds(self.cost, self.penalty / self._ceiling / self.goodput)

    def _route_seconds(self, per_entry: Floats, minimum: Floats) -> Floats:
        """Return each flow's time [s]; links are crossed simultaneously, or in turn with store and forward."""
        if self._is_fifo:
            return np.maximum(np.bincount(self.flow, per_entry, len(minimum)), minimum)
        return self.max_per_flow(per_entry, minimum)

    def mean_bit_time(self, nbits: Floats) -> Floats:
        """Return each flow's mean time per bit if all flows send messages of `nbits` at the same time [s]."""
        if self.are_disjoint or not self.has_sharing:
            return self.solo_bit_time
        now = 0.0
        left = np.where(self.solo_bit_time > 0, nbits, 0.0)
        ends = self.delay.copy()
        for num_changes in itertools.count():
            if not left.any():
                break
            is_live = (left > 0) & (self.delay <= now)
            bit_time = self._shared_bit_time(is_live)
            finish = now + left[is_live] * bit_time
            next_event = min(finish.min(initial=np.inf), self.delay[self.delay > now].min(initial=np.inf))
            next_event *= 1 + (1e-9 if num_changes < MAX_EXACT_CHANGES else COARSE_STEP)
            ends[is_live] = finish
            left[is_live] = np.maximum(finish - next_event, 0.0) / bit_time
            now = next_event
        return np.maximum((ends - self.delay) / nbits, self.solo_bit_time)

    def _shared_bit_time(self, is_live: Bools) -> Floats:
        weight = self._coefficient / self.penalty[self.flow]
        level = fair_levels(self._bandwidth, self.flow, self.link, weight, self._ceiling, is_live)
        bit_time: Floats = self.penalty[is_live] / level[is_live] / self.goodput[is_live]
        return bit_time

    def max_per_flow(self, per_entry: Floats, minimum: Floats) -> Floats:
        """Return the maximum over each flow's entries, but at least the flow's value in `minimum`."""
        largest = minimum.copy()
        np.maximum.at(largest, self.flow, per_entry)
        return largest

    def sum_per_link(self, per_entry: Floats) -> Floats:
        """Return the sum of each link's entries."""
        return np.bincount(self.link, per_entry, self.num_links).astype(float)

    # --- in other states of the links -------------------------------------------------------------------------

    def cost_in(self, state: NetworkState) -> Floats:
        """Return `cost` in another state of the links; infinite on a link that is down."""
        with np.errstate(divide="ignore"):
            return self._coefficient / self.goodput[self.flow] / state.bandwidth[self.link]

    def delay_in(self, state: NetworkState) -> Floats:
        """Return `delay` in another state of the links."""
        factor = 1.0 if self._tcp is None else np.where(self.is_tcp, self._tcp.latency_factor, 1.0)
        return self.delay + factor * self.sum_along_routes(state.latency - self.state.latency)

    def tcp_bit_time_in(self, state: NetworkState) -> Floats:
        """Return the time per bit that TCP's window and pauses allow each flow [s], as in `PathFactory`."""
        minimum = np.zeros(len(self.src))
        if (tcp := self._tcp) is None:
            return minimum
        round_trip = np.where(self.is_tcp, 2 * (self.delay_in(state) - self.cpu) / tcp.latency_factor, 0.0)
        if tcp.pause_every is not None:
            cost = self.cost_in(state)
            slowest = self.max_per_flow(np.where((self._coefficient >= 1) & (cost < np.inf), cost, 0.0), minimum)
            minimum = (round_trip > 0) * (slowest + round_trip / (8 * tcp.pause_every))
        if tcp.largest_window is not None:
            minimum = np.maximum(minimum, round_trip / (8 * tcp.largest_window) / tcp.goodput)
        return minimum

    def work_in(self, state: NetworkState, nbits: Floats, weight: float = 1.0) -> Floats:
        """Return each entry's link time, with background traffic [s]; a flow stands for `weight` messages."""
        work = self.cost_in(state) * nbits[self.flow]
        if self._is_fifo and any(np.isin(source.links, self.link).any() for source, _ in state.background):
            raise EngineNotApplicable("network.model")
        if not (state.background and self.has_sharing):
            return work
        weights = weight * self.sum_per_link(self._coefficient / self.penalty[self.flow])
        busy = weight * self.sum_per_link(work)
        factor = np.ones(self.num_links)
        for source, backlog in state.background:
            factor[source.links] += source.slowdown(state.bandwidth, weights, busy, backlog)
        return work * factor[self.link]

    def seconds_in(self, state: NetworkState, work: Floats) -> Floats:
        """Return each flow's time, given the time of each entry [s]; infinite if the flow's hosts are cut off."""
        return self._route_seconds(work, np.where(self.are_cut_in(state), np.inf, 0.0))

    def are_cut_in(self, state: NetworkState) -> Bools:
        """Return which flows a partition stops."""
        is_cut = np.zeros(len(self.src), bool)
        for side in state.partitions:
            is_cut |= side[self._src_host] != side[self._dst_host]
        return is_cut

    def sum_along_routes(self, of_links: Floats) -> Floats:
        """Return the sum of the links' values along each flow's route."""
        crossings = np.floor(self._coefficient)  # the fraction is that of acknowledgements
        return np.bincount(self.flow, crossings * of_links[self.link], len(self.src)).astype(float)

    def load(self, nbits: Floats, bit_time: Floats, weight: float = 1.0) -> LinkLoad:
        """Return the load if each flow stands for `weight` messages of `nbits` bits, at `bit_time` [s/bit]."""
        crossings = weight * np.floor(self._coefficient)  # the fraction is that of acknowledgements
        entry_bits = nbits.ravel()[self.flow]
        return LinkLoad(
            nbits=self.sum_per_link(crossings * entry_bits),
            busy=self.sum_per_link(weight * self.cost * entry_bits),
            occupied=self.sum_per_link(crossings * entry_bits * bit_time[self.flow]),
            peak_messages=self.sum_per_link(crossings),
        )


def _flatten(rows: Iterable[Sequence[float]]) -> Floats:
    return np.fromiter(itertools.chain.from_iterable(rows), float)
