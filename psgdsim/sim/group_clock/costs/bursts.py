"""Cost models of collectives that send in bursts: all at once, as in an all-to-all, or in a few rounds.

A bottleneck is never idle while a message is pending. So whatever the shares are, the bottleneck finishes at the
same time as a queue that serves the messages in order of entry.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property, partial
from typing import Final

import numpy as np

from psgdsim.sim.group_clock.conditions import CollectiveConditions
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel, CollectiveTiming, GroupLayout, LinkDemand
from psgdsim.sim.group_clock.costs.disturbed import QueuedMessages
from psgdsim.sim.group_clock.costs.flows import FlowArrays
from psgdsim.sim.group_clock.costs.pairs import LinkBundles
from psgdsim.sim.group_clock.costs.windows import CongestionWindows
from psgdsim.sim.group_clock.load import LinkLoad
from psgdsim.sim.network.max_min import Floats, Ints

EVEN_TOLERANCE: Final = 1e-6
"""Times within this share of each other count as equal; parts may differ by one value."""


class MessageBurst:
    """One message of `nbits` bits on each of `flows`; each message stands for `weight` equal messages.

    Attributes:
        sent: each worker's total frame size and tensor size [byte].
        load: the load on the links.
        contended_seconds: each message's time on the links if all messages start together [s].
    """

    def __init__(
        self, flows: FlowArrays, windows: CongestionWindows | None, nbits: Floats, sent: Ints, weight: float = 1.0
    ) -> None:
        self.flows = flows
        self.windows = windows
        self.nbits = nbits
        self.sent = sent
        self._weight = weight
        self._solo_seconds = nbits * flows.solo_bit_time
        work = weight * flows.cost * nbits[flows.flow] if flows.has_sharing else np.zeros_like(flows.cost)
        self._assign_queues(flows.link, work)

    def _assign_queues(self, queue: Ints, work: Floats) -> None:
        """Assign a queue and a service time [s] to each entry of the flows' matrix."""
        flows = self.flows
        totals = np.bincount(queue, work, flows.num_links).astype(float)
        counts = np.bincount(queue, minlength=flows.num_links)
        self._queue = queue
        self._work = work
        self._used = np.flatnonzero(counts)
        self._counts = counts[self._used]
        self.contended_seconds = flows.max_per_flow(totals[queue], self._solo_seconds)
        self.load = flows.load(self.nbits, self.contended_seconds / self.nbits, self._weight)

    def balance_over(self, bundles: LinkBundles, flows_per_route: float) -> None:
        """Spread messages over parallel links as a hash would; ranks of the same two hosts have one route."""
        link = self.flows.link
        imbalance = bundles.imbalance(bundles.bundle_mean(self.load.peak_messages) / flows_per_route)
        self._assign_queues(bundles.bundle_of[link], self._work * (imbalance / bundles.width)[link])
        load, mean = self.load, bundles.bundle_mean
        self.load = LinkLoad(mean(load.nbits), mean(load.busy), mean(load.occupied), mean(load.peak_messages))

    @property
    def sampling_error(self) -> float:
        """The share by which the busiest queue changes if each worker keeps only half of its receivers."""
        num_peers = len(self.nbits) // len(self.sent)
        is_kept = self.flows.flow < num_peers // 2 * len(self.sent)
        half_load = np.bincount(self._queue, self._work * is_kept).max(initial=0) * num_peers / (num_peers // 2)
        full_load = np.bincount(self._queue, self._work).max(initial=0)
        return float(abs(half_load / full_load - 1)) if full_load else 0.0

    def arrivals(self, starts: Floats, windows: CongestionWindows | None) -> Floats:
        """Return each message's latest possible arrival time [s], given each worker's send time."""
        flows = self.flows
        enters: Floats = starts[flows.src] + flows.delay
        if windows is not None:
            enters += windows.extra_delay(starts[flows.src], self.nbits, flows.delay, flows.solo_bit_time)
        if flows.are_disjoint or self.is_even or not len(self._queue):
            return enters + self.contended_seconds
        drained = flows.max_per_flow(self._drain_times(enters)[self._queue], enters + self._solo_seconds)
        return np.minimum(drained, enters + self.contended_seconds)

    @cached_property
    def rough_model(self) -> QueuedMessages:
        """The rough model of the burst, for disturbed collectives."""
        return QueuedMessages(self.flows, self.nbits, self._weight, self._queue, self._work)

    def _drain_times(self, enters: Floats) -> Floats:
        """Return when each queue has served all messages [s]."""
        turn = np.empty(len(enters), np.int64)
        turn[np.argsort(enters)] = np.arange(len(enters))
        order = np.argsort(self._queue * len(enters) + turn[self.flows.flow])
        work = self._work[order]
        done = np.cumsum(work)
        ends = np.cumsum(self._counts)
        from_here = np.repeat(done[ends - 1], self._counts) - done + work
        drained = np.zeros(self.flows.num_links)
        drained[self._used] = np.maximum.reduceat(enters[self.flows.flow[order]] + from_here, ends - self._counts)
        return drained

    @cached_property
    def is_even(self) -> bool:
        """Whether each sender's messages take equally long, limited by the sender's link whenever others send."""
        flows = self.flows
        if self.windows is not None or not len(self._queue):
            return self.windows is None and not np.ptp(flows.delay)
        sender = flows.src[flows.flow]
        _, inverse = np.unique(sender * flows.num_links + self._queue, return_inverse=True)
        solo = flows.max_per_flow(np.bincount(inverse, self._work).astype(float)[inverse], self._solo_seconds)
        utilisation = np.bincount(self._queue, self._work / np.maximum(solo[flows.flow], 1e-30))
        seconds = flows.delay + solo
        per_sender = np.zeros(len(self.sent))
        per_sender[flows.src] = seconds
        is_even = utilisation.max() <= 1 + EVEN_TOLERANCE and np.allclose(
            seconds, per_sender[flows.src], rtol=EVEN_TOLERANCE, atol=0
        )
        return bool(is_even and np.allclose(self.contended_seconds, solo, rtol=EVEN_TOLERANCE, atol=0))


class BurstCostModel(CollectiveCostModel):
    """Consecutive bursts: a worker begins a burst once all its messages of the previous burst have arrived.

    With `is_dense`, each member exchanges messages with all others, so a group ends a burst together.
    """

    def __init__(self, groups: GroupLayout, bursts: Sequence[MessageBurst], *, is_dense: bool = False) -> None:
        self.bursts = bursts
        self.is_dense = is_dense
        self.groups = groups
        self.sent = np.sum([burst.sent for burst in bursts], axis=0)
        self.load = LinkLoad.sequential([burst.load for burst in bursts])
        self.flow_sets = [burst.flows for burst in bursts]
        num = len(self.sent)
        self.peers = np.roll(np.arange(num), -1)
        self.peer_seconds = np.zeros(num)
        for burst in sorted(bursts, key=lambda burst: burst.contended_seconds.max()):
            self._add_peers(burst)
        self.seconds = np.sum([self._burst_seconds(burst) for burst in bursts], axis=0)
        self.demand = self._link_demand()

    def _burst_seconds(self, burst: MessageBurst) -> Floats:
        seconds = np.zeros(self.groups.members.shape[1])
        np.maximum.at(seconds, self.groups.group_of[burst.flows.src], burst.flows.delay + burst.contended_seconds)
        return seconds

    def _link_demand(self) -> LinkDemand:
        """Divide each link's load among the groups, in proportion to each group's flows on the link."""
        group = np.concatenate([self.groups.group_of[burst.flows.src[burst.flows.flow]] for burst in self.bursts])
        link = np.concatenate([burst.flows.link for burst in self.bursts])
        pairs, counts = np.unique(group * len(self.load.busy) + link, return_counts=True)
        groups, links = np.divmod(pairs, len(self.load.busy))
        busy = self.load.busy[links] * counts / np.bincount(link)[links]
        return LinkDemand(groups, links, busy, sum(float(burst.nbits.mean()) for burst in self.bursts))

    def _add_peers(self, burst: MessageBurst) -> None:
        seconds = burst.flows.delay + burst.contended_seconds
        slowest_first = np.argsort(-seconds, kind="stable")
        senders, first = np.unique(burst.flows.src[slowest_first], return_index=True)
        self.peers[senders] = burst.flows.dst[slowest_first[first]]
        self.peer_seconds[senders] += seconds[slowest_first[first]]

    def end_times(self, burst: MessageBurst, starts: Floats, arrivals: Floats) -> Floats:
        """Return when each worker ends a burst, given when each message arrives [s]."""
        ends = starts.copy()
        np.maximum.at(ends, burst.flows.src, arrivals)
        if self.is_dense:
            return self.groups.latest_in_group(ends)
        np.maximum.at(ends, burst.flows.dst, arrivals)
        return ends

    def is_exact(self, _starts: Floats, /) -> bool:
        """Return whether the model gives the same times as simulated messages."""
        return self.is_dense and all(burst.is_even for burst in self.bursts)

    def timing(self, starts: Floats) -> CollectiveTiming:
        """Return the collective's timing, given when each worker enters [s]."""
        ends = starts
        for burst in self.bursts:
            arrivals = burst.arrivals(ends, burst.windows)
            ends = self.end_times(burst, ends, arrivals)
        if self.is_dense:
            transfer_after = partial(self._dense_transfer, starts, ends)
            return CollectiveTiming(ends, transfer_after(starts), transfer_after)
        return CollectiveTiming(ends, np.minimum(ends - starts, self.groups.broadcast(self.seconds)), arrivals=arrivals)

    def rough_ends(self, starts: Floats, conditions: CollectiveConditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s]."""
        for burst in self.bursts:
            arrivals = burst.rough_model.arrivals(starts[burst.flows.src], conditions)
            starts = conditions.ready_times(self.end_times(burst, starts, arrivals))
        return starts

    def _dense_transfer(self, starts: Floats, ends: Floats, since: Floats) -> Floats:
        """Return each worker's transfer time after `since` [s]; nothing is in flight between distant entries."""
        since = np.clip(since, starts, ends)
        group = self.groups.group_of
        entries = np.sort(starts[self.groups.members.T])
        gaps = np.maximum(np.diff(entries, prepend=entries[:, :1]) - self.seconds[:, None] / len(self.bursts), 0.0)
        # Complex numbers sort by their real parts first, so one search finds the next entry in each worker's group.
        keys = np.arange(len(entries))[:, None] + 1j * entries
        later = np.searchsorted(keys.ravel(), group + 1j * np.minimum(since, entries[group, -1]))
        ahead: Floats = gaps.sum(axis=1)[group] - gaps.cumsum(axis=1).take(later)
        ahead += np.clip(entries.take(later) - since, 0, gaps.take(later))
        return ends - since - ahead

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """Return `sent`, counting only messages begun before the sender's time in `stops` [s]."""
        sent = np.zeros_like(self.sent)
        for burst in self.bursts:
            sent += burst.sent * (starts < stops)[:, None]
            starts = self.end_times(burst, starts, burst.arrivals(starts, burst.windows and burst.windows.idle_copy()))
        return sent


class GossipCostModel(BurstCostModel):
    """One message along each edge of a graph."""

    def is_exact(self, _starts: Floats, /) -> bool:
        """Return whether no message can delay another sender's, even if the two are of different steps."""
        return self.bursts[0].is_even and not self.bursts[0].flows.cpu
