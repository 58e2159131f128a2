"""The timing, without simulated messages, of an all-to-all on a star: every rank sends to all others at once.

No downlink is slower than an uplink, and none carries more than N - 1 messages. So a sender's messages share the uplink
equally, whatever other senders do, until the shortest message has arrived. Only the remainders of longer messages, the
tails, compete for the downlinks. Tails get the max-min fair rates of the capacity that the other messages leave.

Matrices have a row per sender and a column per receiver, or a single column if all receivers are alike.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

import numpy as np
from numpy.typing import NDArray

from psgdsim.base.arrays.spans import span_progress
from psgdsim.core.network_model import TcpModel
from psgdsim.sim.network.fluid import TIME_TOLERANCE
from psgdsim.sim.network.link_stats import AnalyticTraffic
from psgdsim.sim.network.max_min import Floats, Ints, fair_levels
from psgdsim.sim.network.processor_sharing import UNLIMITED_RATE
from psgdsim.sim.network.ring_model import Gaps, RingTiming, transfer_between
from psgdsim.topologies.base import Topology

_Number = TypeVar("_Number", bound=np.generic)


class StarAllToAll:
    """The all-to-all model of N ranks; `links` holds the uplinks and downlinks, with shape (2, N).

    The messages of rank i enter `delay[i]` after being sent [s]. `goodput` is the payload per bit on a link.
    """

    def __init__(self, topology: Topology, links: Ints, goodput: float = 1.0) -> None:
        self.links = links
        self.num_links = len(topology.links)
        self._num_ranks = links.shape[1]
        self.bandwidth = np.array([min(goodput * link.bandwidth, UNLIMITED_RATE) for link in topology.links])[links]
        latency = np.array([link.latency for link in topology.links])[links]
        self.delay = latency.sum(axis=0)

        has_fast_downlinks = self.bandwidth[0].max() <= self.bandwidth[1].min()
        has_one_downlink_latency = np.ptp(latency[1]) == 0
        self._fits_model = bool(has_fast_downlinks and has_one_downlink_latency)
        # The rate of each message while all messages of the same sender are in flight.
        self._rate = self.bandwidth[0] / (self._num_ranks - 1)
        self._is_other = ~np.eye(self._num_ranks, dtype=bool)

    @staticmethod
    def for_hosts(topology: Topology, hosts: Sequence[int], goodput: float = 1.0) -> StarAllToAll | None:
        """Return the star of the ranks on `hosts`; None if the model does not describe the network."""
        # The routes around a ring reveal each host's uplink and its successor's downlink.
        successors = [*hosts[1:], hosts[0]]
        routes = [topology.route(src, dst) for src, dst in zip(hosts, successors, strict=True)]
        if any(len(route) != 2 for route in routes):
            return None
        ups = [up for up, _ in routes]
        downs = [down for _, down in [routes[-1], *routes[:-1]]]
        star = StarAllToAll(topology, np.array([ups, downs]), goodput)
        has_shared_link = len({*ups, *downs}) < 2 * len(hosts)
        if not star._fits_model or has_shared_link:
            return None
        receivers = list(zip(hosts, downs, strict=True))
        for src, up in zip(hosts, ups, strict=True):
            if any(topology.route(src, dst) != (up, down) for dst, down in receivers if dst != src):
                return None
        return star

    def is_unhindered_by(self, tcp: TcpModel) -> bool:
        """Return whether TCP only adds its headers: flows share the links equally, and no window limits them."""
        has_only_window = tcp == TcpModel(window=tcp.window, mtu=tcp.mtu, fair=True)
        round_trip = 2 * float(self.delay.max())
        return has_only_window and self.bandwidth[0].max() * round_trip <= 8 * tcp.goodput * (tcp.window or np.inf)

    def ends_together(self, nbits: Floats) -> bool:
        """Return whether all tails surely end before the next message of any rank can enter."""
        return bool(np.ptp(nbits, axis=1).max() / self._rate.min() <= self.delay.min())

    def timing(self, starts: Floats, nbits: Floats) -> RingTiming:
        """Return the timing; rank i sends `nbits[i, j]` bits to rank j."""
        enters = starts + self.delay
        arrivals = self._arrival_times(enters, nbits)
        return self._build_timing(starts, enters, arrivals, nbits)

    def timing_until(self, starts: Floats, nbits: Floats, now: float) -> tuple[RingTiming, Floats]:
        """Return the timing up to a time [s], and the rest of each message [bit]; a tail counts at its head's rate."""
        enters = starts + self.delay
        arrivals = self._arrival_times(enters, nbits)
        carried = np.minimum((self._rate * np.maximum(now - enters, 0.0))[:, None], nbits)
        carried = np.where(arrivals <= now * (1 + TIME_TOLERANCE), nbits, carried)
        timing = self._build_timing(
            np.minimum(starts, now), np.minimum(enters, now), np.minimum(arrivals, now), carried
        )
        return timing, _as_square(nbits - carried)

    def _build_timing(self, starts: Floats, enters: Floats, arrivals: Floats, nbits: Floats) -> RingTiming:
        ends, gaps = self._ends_and_gaps(starts, arrivals)
        peaks = np.zeros(self.num_links, np.int64)
        peaks[self.links] = self._peak_messages(enters, arrivals)
        counters_until = partial(self._counters_until, enters, arrivals, nbits)
        traffic = AnalyticTraffic(float(enters.min()), counters_until(np.inf), counters_until, peaks)
        return RingTiming(ends, transfer_between(starts, ends, gaps()), traffic, gaps)

    def _counters_until(self, enters: Floats, arrivals: Floats, nbits: Floats, time: float) -> Floats:
        """Return the link counters up to a time [s], if each sender's rate is constant."""
        progress = span_progress(time, enters, _diagonal(arrivals))

        def on_links(matrix: Floats) -> Floats:
            on_uplinks = progress * (len(matrix) * matrix.mean(axis=1) - _diagonal(matrix))
            on_downlinks = np.einsum("i,ij", progress, matrix) - progress * _diagonal(matrix)
            return np.array([on_uplinks, on_downlinks])

        carried = on_links(nbits)
        busy = np.where(self.bandwidth < UNLIMITED_RATE, carried / self.bandwidth, 0.0)
        counters = np.zeros((self.num_links, 3))
        counters[self.links] = np.stack([carried, busy, on_links(arrivals - enters[:, None])], axis=-1)
        return counters

    def _ends_and_gaps(self, starts: Floats, arrivals: Floats) -> tuple[Floats, Callable[[], Gaps]]:
        """Return each rank's end time [s], and its gaps."""
        order = np.argsort(starts)
        # Row k has each receiver's last arrival from the first k + 1 senders. It is then idle until the next starts.
        busy_until = np.maximum.accumulate(arrivals[order])
        rows = np.flatnonzero(busy_until[:-1].min(axis=1) < starts[order][1:])

        def gaps() -> Gaps:
            return ((np.maximum(busy_until[row], starts), starts[order[row + 1]]) for row in rows)

        return _as_square(busy_until)[-1], gaps

    def _arrival_times(self, enters: Floats, nbits: Floats) -> Floats:
        """Return each message's arrival [s]; the diagonal has the last arrival that each sender waits for."""
        if nbits.shape[1] == 1:  # each sender's messages have one size, so there are no tails
            column: Floats = enters[:, None] + nbits / self._rate[:, None]
            return column
        least = np.min(nbits, axis=1, where=self._is_other, initial=np.inf)
        heads = enters + least / self._rate  # when each sender's shortest message arrives
        (src, dst) = np.nonzero((nbits > least[:, None]) & self._is_other)
        arrivals = np.repeat(heads[:, None], self._num_ranks, axis=1)
        if len(src):
            arrivals[src, dst] = self._tail_arrivals(enters, heads, src, dst, nbits[src, dst] - least[src])
        np.fill_diagonal(arrivals, arrivals.max(axis=1))
        return arrivals

    def _tail_arrivals(self, enters: Floats, heads: Floats, src: Ints, dst: Ints, left: Floats) -> Floats:
        """Return when the tails arrive [s], which begin at the senders' `heads` with `left` bits.

        Tails that cannot meet in time form separate groups. Each group has a separate clock and copy of the
        links, so that one pass advances every group by one event.
        """
        now, group_of_sender = self._tail_groups(heads, left.max() / self._rate)
        group = group_of_sender[src]
        changes = np.sort(np.r_[enters, heads, np.inf])  # the times at which the spare capacity changes
        arrivals = np.empty(len(src))
        tail = np.arange(len(src))
        while len(tail):
            active = np.flatnonzero(heads[src] <= now[group])
            active_group = group[active]
            capacity = self._spare_capacity(enters, heads, now)
            rate = self._tail_rates(capacity, active_group, src[active], dst[active])

            # A group's next event is the next change, or the end of one of its tails if that is earlier.
            finish = now[active_group] + left[active] / rate
            next_event = changes[np.searchsorted(changes[:-1], now, "right")]
            np.minimum.at(next_event, active_group, finish)
            left[active] = np.maximum(left[active] - rate * (next_event[active_group] - now[active_group]), 0.0)
            now = next_event

            done = active[finish <= now[active_group] * (1 + TIME_TOLERANCE)]
            arrivals[tail[done]] = now[group[done]]
            tail, src, dst, group = (np.delete(column, done) for column in (tail, src, dst, group))
            left = np.delete(left, done)
        return arrivals

    @staticmethod
    def _tail_groups(heads: Floats, longest: Floats) -> tuple[Floats, Ints]:
        """Return when each group begins [s], and the group of each sender, whose tails take at most `longest` [s]."""
        order = np.argsort(heads)
        begins = heads[order]
        all_ended = np.maximum.accumulate((heads + longest)[order])
        is_first = np.r_[True, begins[1:] > all_ended[:-1]]
        group = np.cumsum(is_first) - 1
        return begins[is_first], group[np.argsort(order)]

    def _spare_capacity(self, enters: Floats, heads: Floats, now: Floats) -> Floats:
        """Return the capacity left for tails at each group's time `now` [bit/s]: N uplinks, then N downlinks."""
        is_sending = (enters <= now[:, None]) & (now[:, None] < heads)
        used = np.where(is_sending, self._rate, 0.0)
        # A downlink carries one message of every sender except its own rank.
        spare = self.bandwidth[1] - (used.sum(axis=1, keepdims=True) - used)
        return np.hstack([np.broadcast_to(self.bandwidth[0], spare.shape), spare]).ravel()

    def _tail_rates(self, capacity: Floats, group: Ints, src: Ints, dst: Ints) -> Floats:
        """Return the max-min fair rate of each tail on its group's copy of the links [bit/s]."""
        first_link = 2 * self._num_ranks * group
        links = np.r_[first_link + src, first_link + self._num_ranks + dst]
        flows = np.arange(len(group))
        return fair_levels(capacity, np.r_[flows, flows], links, np.ones(len(links)), np.full(len(flows), np.inf))

    def _peak_messages(self, enters: Floats, arrivals: Floats) -> Ints:
        """Return the most messages that each uplink and downlink has at once.

        A count peaks when messages enter, so time is measured in entries: entry k belongs to the k-th sender.
        """
        order = np.argsort(enters)
        entry = np.argsort(order)
        gone = np.maximum(np.searchsorted(enters[order], arrivals), entry[:, None])  # the first entry after an arrival
        width = arrivals.shape[1]
        leaving = np.bincount((gone * width + np.arange(width)).ravel(), minlength=(self._num_ranks + 1) * width)
        present = np.cumsum(1 - leaving.reshape(-1, width)[:-1], axis=0)

        # `present` includes the diagonal, but no rank sends to itself.
        entries = np.arange(self._num_ranks)[:, None]
        has_own = (entry <= entries) & (entries < _diagonal(gone))
        on_downlinks = np.where(has_own, present - 1, present).max(axis=0)
        on_uplinks = np.where(_diagonal(arrivals) > enters, self._num_ranks - 1, 0)
        return np.array([on_uplinks, on_downlinks])


def _as_square(matrix: NDArray[_Number]) -> NDArray[_Number]:
    """Return a matrix with a column per receiver, broadcasting a single column."""
    return np.broadcast_to(matrix, (len(matrix), len(matrix)))


def _diagonal(matrix: NDArray[_Number]) -> NDArray[_Number]:
    """Return the entries whose sender and receiver are the same rank."""
    return _as_square(matrix).diagonal()
