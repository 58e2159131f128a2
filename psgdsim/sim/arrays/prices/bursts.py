"""Cost models of collectives that send in bursts: all at once, as in an all-to-all, or in a few rounds.

A bottleneck never rests while it has a message. So whatever the shares are, it finishes when a queue would that serves
the messages in their order of entry.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Final

import numpy as np

from psgdsim.sim.arrays.conditions import Conditions
from psgdsim.sim.arrays.load import Load
from psgdsim.sim.arrays.prices.base import Demand, Groups, Passage, Price
from psgdsim.sim.arrays.prices.disturbed import QueuedMessages
from psgdsim.sim.arrays.prices.flows import Flows
from psgdsim.sim.arrays.prices.pairs import Bundles
from psgdsim.sim.arrays.prices.windows import Windows
from psgdsim.sim.network.max_min import Floats, Ints

EVEN: Final = 1e-6
"""Times within this share of each other count as equal; parts may differ by one value."""


class Burst:
    """One message of `nbits` bits on each of `flows`; each message stands for `weight` equal messages.

    Attributes:
        sent: each worker's total of frames and of the tensors in them [byte].
        load: the load on the links.
        longest: each message's time on its links if all start together [s].
    """

    def __init__(self, flows: Flows, windows: Windows | None, nbits: Floats, sent: Ints, weight: float = 1.0) -> None:
        self.flows = flows
        self.windows = windows
        self.nbits = nbits
        self.sent = sent
        self._weight = weight
        self._alone = nbits * flows.pace_alone
        work = weight * flows.cost * nbits[flows.flow] if flows.has_sharing else np.zeros_like(flows.cost)
        self._queue_on(flows.link, work)

    def _queue_on(self, queue: Ints, work: Floats) -> None:
        """Give each entry of the flows' matrix a queue, and its time there [s]."""
        flows = self.flows
        totals = np.bincount(queue, work, flows.num_links).astype(float)
        counts = np.bincount(queue, minlength=flows.num_links)
        self._queue = queue
        self._work = work
        self._used = np.flatnonzero(counts)
        self._counts = counts[self._used]
        self.longest = flows.worst(totals[queue], self._alone)
        self.load = flows.load(self.nbits, self.longest / self.nbits, self._weight)

    def spread(self, bundles: Bundles, flows_per_route: float) -> None:
        """Let parallel links share their messages as a hash would; ranks of the same two hosts have one route."""
        link = self.flows.link
        imbalance = bundles.imbalance(bundles.evened(self.load.most) / flows_per_route)
        self._queue_on(bundles.of_link[link], self._work * (imbalance / bundles.width)[link])
        self.load = Load(*map(bundles.evened, vars(self.load).values()))

    @property
    def sampling_error(self) -> float:
        """The share by which the busiest queue changes if each worker keeps only half of its receivers."""
        num_peers = len(self.nbits) // len(self.sent)
        is_kept = self.flows.flow < num_peers // 2 * len(self.sent)
        of_half = np.bincount(self._queue, self._work * is_kept).max(initial=0) * num_peers / (num_peers // 2)
        of_all = np.bincount(self._queue, self._work).max(initial=0)
        return float(abs(of_half / of_all - 1)) if of_all else 0.0

    def arrivals(self, starts: Floats, windows: Windows | None) -> Floats:
        """Return when each message arrives at the latest [s], given when each worker sends its own."""
        flows = self.flows
        enters: Floats = starts[flows.src] + flows.delay
        if windows is not None:
            enters += windows.wait(starts[flows.src], self.nbits, flows.delay, flows.pace_alone)
        if flows.are_apart or self.is_even or not len(self._queue):
            return enters + self.longest
        drained = flows.worst(self._drained(enters)[self._queue], enters + self._alone)
        arrivals: Floats = np.minimum(drained, enters + self.longest)
        return arrivals

    @cached_property
    def messages(self) -> QueuedMessages:
        """The rough model of the burst, for disturbed collectives."""
        return QueuedMessages(self.flows, self.nbits, self._weight, self._queue, self._work)

    def _drained(self, enters: Floats) -> Floats:
        """Return when each queue has served its last message [s]."""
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
        """Whether each sender's messages take equally long, limited by its own link whenever the others send."""
        flows = self.flows
        if self.windows is not None or not len(self._queue):
            return self.windows is None and not np.ptp(flows.delay)
        sender = flows.src[flows.flow]
        _, which = np.unique(sender * flows.num_links + self._queue, return_inverse=True)
        by_itself = flows.worst(np.bincount(which, self._work).astype(float)[which], self._alone)
        utilisation = np.bincount(self._queue, self._work / np.maximum(by_itself[flows.flow], 1e-30))
        seconds = flows.delay + by_itself
        of_sender = np.zeros(len(self.sent))
        of_sender[flows.src] = seconds
        is_even = utilisation.max() <= 1 + EVEN and np.allclose(seconds, of_sender[flows.src], rtol=EVEN, atol=0)
        return bool(is_even and np.allclose(self.longest, by_itself, rtol=EVEN, atol=0))


class Rounds(Price):
    """Consecutive bursts: a worker begins a burst once all its messages of the previous burst have arrived.

    With `is_dense`, each member exchanges messages with all others, so a group ends a burst together.
    """

    def __init__(self, groups: Groups, bursts: Sequence[Burst], *, is_dense: bool = False) -> None:
        self._bursts = bursts
        self.is_dense = is_dense
        self.groups = groups
        self.sent = np.sum([burst.sent for burst in bursts], axis=0)
        self.load = Load.in_turn([burst.load for burst in bursts])
        num = len(self.sent)
        self.peers = np.roll(np.arange(num), -1)
        self.peer_seconds = np.zeros(num)
        for burst in sorted(bursts, key=lambda burst: burst.longest.max()):
            self._add_peers(burst)
        self.seconds = np.sum([self._seconds_of(burst) for burst in bursts], axis=0)
        self.demand = self._demand()

    def _seconds_of(self, burst: Burst) -> Floats:
        seconds = np.zeros(self.groups.places.shape[1])
        np.maximum.at(seconds, self.groups.of_worker[burst.flows.src], burst.flows.delay + burst.longest)
        return seconds

    def _demand(self) -> Demand:
        """Divide the load of each link among the groups by their flows on it."""
        group = np.concatenate([self.groups.of_worker[each.flows.src[each.flows.flow]] for each in self._bursts])
        link = np.concatenate([each.flows.link for each in self._bursts])
        pairs, counts = np.unique(group * len(self.load.busy) + link, return_counts=True)
        groups, links = np.divmod(pairs, len(self.load.busy))
        busy = self.load.busy[links] * counts / np.bincount(link)[links]
        return Demand(groups, links, busy, sum(float(burst.nbits.mean()) for burst in self._bursts))

    def _add_peers(self, burst: Burst) -> None:
        seconds = burst.flows.delay + burst.longest
        slowest_first = np.argsort(-seconds, kind="stable")
        senders, first = np.unique(burst.flows.src[slowest_first], return_index=True)
        self.peers[senders] = burst.flows.dst[slowest_first[first]]
        self.peer_seconds[senders] += seconds[slowest_first[first]]

    def _ends(self, burst: Burst, starts: Floats, arrivals: Floats) -> Floats:
        ends = starts.copy()
        np.maximum.at(ends, burst.flows.src, arrivals)
        if self.is_dense:
            return self.groups.latest(ends)
        np.maximum.at(ends, burst.flows.dst, arrivals)
        return ends

    def is_exact(self, _starts: Floats, /) -> bool:
        """Return whether the model's times equal those of simulated messages."""
        return self.is_dense and all(burst.is_even for burst in self._bursts)

    def passage(self, starts: Floats) -> Passage:
        """Return the collective's timing, given when each worker enters [s]."""
        ends = starts
        for burst in self._bursts:
            ends = self._ends(burst, ends, burst.arrivals(ends, burst.windows))
        if self.is_dense:
            return Passage(ends, ends - starts - self._gaps(starts))
        return Passage(ends, np.minimum(ends - starts, self.groups.spread(self.seconds)))

    def course(self, starts: Floats, conditions: Conditions) -> Floats:
        """Return each worker's approximate end time under `conditions` [s]."""
        for burst in self._bursts:
            arrivals = burst.messages.arrivals(starts[burst.flows.src], conditions)
            starts = conditions.ready(self._ends(burst, starts, arrivals))
        return starts

    def _gaps(self, starts: Floats) -> Floats:
        """Return how long each worker waits with no message in flight, between the entries of later ones [s]."""
        entries = starts[self.groups.places]
        order = np.argsort(-entries, axis=0)
        latest_first = np.take_along_axis(entries, order, axis=0)
        apart = -np.diff(latest_first, axis=0, prepend=latest_first[:1])
        idle = np.maximum(apart - self.seconds / len(self._bursts), 0.0)
        gaps = np.empty_like(entries)
        np.put_along_axis(gaps, order, np.cumsum(idle, axis=0), axis=0)
        return self.groups.flat(gaps)

    def sent_before(self, starts: Floats, stops: Floats) -> Ints:
        """Return `sent` if each worker begins no further message from its time in `stops` on [s]."""
        sent = np.zeros_like(self.sent)
        for burst in self._bursts:
            sent += burst.sent * (starts < stops)[:, None]
            starts = self._ends(burst, starts, burst.arrivals(starts, burst.windows and burst.windows.idle()))
        return sent
