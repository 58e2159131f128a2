"""The recurrence of a ring in closed form: N log N operations instead of N^2.

A recurrence of sums and maxima is a longest path. The path starts at any member's entry, and in each phase either
moves on to the successor or stays with the member for the next message. All stays are best spent on the slowest hop
that the path visits. If that takes c per stay, the last message of member k arrives at

    max over j of start(j) + visit(j) + ... + visit(k) + (phases - 1 - (k - j)) c,

where j ranges over the members from which a path to k passes such a hop. With running sums, that is the maximum of a
window. A network has few kinds of hops, and each kind is tried as the slowest.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.ring_model import Gaps


def distinct_stay_times(stay: Floats) -> Floats:
    """Return the distinct times of a stay, except for rounding [s]."""
    times = np.unique(stay)
    return times[np.r_[True, np.diff(times) > 1e-10 * times[1:]]]


class LongestPath:
    """The paths of rings that stay on a hop that takes at least `slowest` [s].

    `visit` and `stay` are each hop's times [s], with a row for each member and a column for each ring.
    """

    def __init__(self, visit: Floats, stay: Floats, num_phases: int, slowest: float) -> None:
        self.slowest = slowest
        num, num_rings = visit.shape
        self._unrolled = np.arange(1 - num_phases, num) % num
        excess = visit[self._unrolled] - slowest
        sums = np.cumsum(excess, axis=0)
        self._before = sums - excess

        # The window of member k begins at row k of the unrolled ring, and ends at the last slow hop up to k itself.
        rows = np.arange(len(sums))[:, None]
        first = rows[:num]
        last = np.maximum.accumulate(np.where(stay[self._unrolled] >= slowest, rows, -1), axis=0)[-num:]
        self._rest = np.where(last >= first, sums[-num:] + num_phases * slowest, -np.inf)

        # Two spans whose length is a power of two cover a window.
        length = np.maximum(last - first + 1, 1)
        level = np.log2(length).astype(np.int64)
        self._num_levels = int(level.max()) + 1
        self._left = (level * len(rows) + first) * num_rings + np.arange(num_rings)
        self._right = self._left + (length - 2**level) * num_rings

    def arrivals(self, starts: Floats) -> Floats:
        """Return when each member's last message arrives on these paths [s]; minus infinity if there is none."""
        spans = np.empty((self._num_levels, *self._before.shape))
        spans[0] = starts[self._unrolled] - self._before
        shorter = spans[0]
        for level in range(1, self._num_levels):
            half = 2 ** (level - 1)
            shorter = np.maximum(shorter[:-half], shorter[half:], out=spans[level, : len(shorter) - half])
        arrivals: Floats = np.maximum(spans.take(self._left), spans.take(self._right)) + self._rest
        return arrivals


def uniform_ring_arrivals(starts: Floats, seconds: Floats) -> Floats:
    """Return when each member's last message of an all-reduce arrives, if all hops are alike [s].

    `seconds` is the time of a hop for each part, and has at most two values in a ring: short and long. A path from
    member j that ends with part f meets the parts f to j, and makes all its moves with the longest of them. So its
    hops are all short, or all long except one for each short part that it meets.
    """
    num = len(starts)
    num_phases = 2 * (num - 1)
    savings = np.tile(seconds.max(axis=0) - seconds, (3, 1))
    saved = np.cumsum(savings, axis=0)
    from_any = np.maximum.accumulate((np.tile(starts, (3, 1)) - saved)[::-1])
    from_long = np.maximum.accumulate(np.where(savings[::-1] == 0, from_any, -np.inf))[::-1]
    with_long = (from_long + saved - savings)[:num] + num_phases * seconds.max(axis=0)
    by_last_part: Floats = np.maximum(with_long, starts.max(axis=0) + num_phases * seconds.min(axis=0))
    return np.roll(by_last_part, num_phases - 1, axis=0)


def uniform_ring_gaps(starts: Floats, seconds: Floats) -> Gaps:
    """Yield the gaps of rings whose hops are all alike; `seconds` is the time of a hop for each part.

    Phase p of a member begins about p hops after the latest entry among itself and its p predecessors. So the member
    waits once for each predecessor that is later than all nearer ones.
    """

    def behind(values: Any, distances: Ints) -> Any:
        return np.take_along_axis(values, (np.arange(len(starts))[:, None] - distances) % len(starts), 0)

    longest = seconds.max(axis=0)
    is_early = starts + longest < starts.max(axis=0)
    to_later = is_early.astype(np.int64)
    while (is_short := is_early & (behind(starts, to_later) <= starts)).any():
        to_later += is_short * behind(to_later, to_later)

    nearer = np.zeros_like(to_later)
    while ((farther := nearer + behind(to_later, nearer)) > nearer).any():
        begins = behind(starts, nearer) + nearer * longest + (farther - nearer) * seconds.mean(axis=0)
        yield begins, behind(starts, farther) + (farther - 1) * behind(seconds, farther)
        nearer = farther
