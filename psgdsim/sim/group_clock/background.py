"""Background traffic on the group clock: how much background messages slow a collective down on average.

Background messages share links with the collective's flows, so the number in flight matters. While the collective
takes bandwidth, that number grows until the background's share equals the offered rate again, or up to
`MAX_BACKGROUND`. The next collective finds that backlog, unless the links have been free for long enough.
"""

from __future__ import annotations

import math
from typing import Final

import numpy as np

from psgdsim.base import rng
from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.scenario.disturbances.changes import BackgroundLoad
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.disturbances.link_changes import MAX_BACKGROUND
from psgdsim.sim.group_clock.load import LinkLoad
from psgdsim.sim.network.max_min import Bools, Floats
from psgdsim.sim.network.network import SimNetwork

NUM_GAPS: Final = 2**13
"""The number of samples used to estimate the mean and variance of the gap between messages."""

MAX_LOAD: Final = 0.8
"""On a fuller link, the number of messages in flight depends on the whole run so far."""

_SATURATED_LOAD: Final = 1 - 1e-9


class BackgroundSource:
    """One source of background traffic, from `start` to `end` [s].

    Attributes:
        links: the links that the source loads.
    """

    def __init__(self, change: BackgroundLoad, network: SimNetwork, generator: np.random.Generator) -> None:
        self.start = change.at
        self.end = change.until
        gaps = np.array([change.gap(generator) for _ in range(NUM_GAPS)])
        self._mean_gap = float(gaps.mean())
        self._irregularity = float(gaps.var()) / self._mean_gap**2
        self._src, self._dst = map(network.topology.hosts.index, (change.src, change.dst))
        path = network.path(self._src, self._dst)
        self.links = np.array(path.links)
        self._penalty = path.penalty
        self._coefficients = np.array(path.coefficients)
        self._goodput = path.goodput
        self._rate = 8 * (change.nbytes + network.model.message_overhead.nbytes) / self._mean_gap
        load = float(self._link_shares(np.array(network.bandwidths, float)).max())
        self._drain_rate = (1 - load) / max(load, 1e-30) / self._mean_gap  # messages per second, on free links
        self._backlog = 0.0
        self._held_until = 0.0

    def _backlog_at(self, time: float) -> float:
        return max(0.0, self._backlog - self._drain_rate * max(0.0, time - self._held_until))

    def backlog(self, time: float) -> int:
        """Return how many messages earlier collectives have held up at a time [s]; rounded, so that states recur."""
        num = self._backlog_at(time)
        return 2 ** round(math.log2(num)) if num >= 1 else 0

    def record_collective(self, busy: Floats, begin: float, end: float) -> None:
        """Record a collective from `begin` to `end` [s] that occupies each link for `busy` [s]."""
        if held := float(busy[self.links].max()):
            self._backlog = min(self._backlog_at(begin) + held / self._mean_gap, MAX_BACKGROUND)
            self._held_until = end

    def _link_shares(self, bandwidth: Floats) -> Floats:
        """Return the source's share of each link in `links`; a saturated link limits all shares."""
        offered = self._coefficients * self._rate / self._goodput / bandwidth[self.links]
        loads: Floats = offered * _SATURATED_LOAD / max(offered.max(), _SATURATED_LOAD)
        return loads

    def slowdown(self, bandwidth: Floats, weights: Floats, busy: Floats, backlog: int) -> Floats:
        """Return the fraction by which the source prolongs a collective on each link in `links`.

        Args:
            bandwidth: the bandwidth of every link [bit/s].
            weights: the sum of the weights of the collective's flows on every link.
            busy: the time for which the collective needs every link [s].
            backlog: the number of messages that earlier collectives have held up.
        """
        if not bandwidth[self.links].all():
            return np.zeros(len(self.links))
        loads = self._link_shares(bandwidth)
        load = loads.max()
        if load > MAX_LOAD and weights[self.links].any():
            raise EngineNotApplicable(f"changes (background traffic takes more than {100 * MAX_LOAD:.0f} % of a link)")
        rivals = weights[self.links] * self._penalty / self._coefficients  # in units of its own messages
        settled = np.minimum(rivals * loads / (1 - loads), MAX_BACKGROUND)
        # This is exact for regular and for Poisson arrivals at a processor-sharing queue.
        initial = np.minimum(load * (1 + self._irregularity * load / (1 - load)), settled)
        arriving = backlog + busy[self.links] / self._mean_gap / 2
        added = _smooth_min(settled - initial, arriving)
        shares: Floats = np.divide(initial + added, rivals, out=np.zeros_like(rivals), where=rivals > 0)
        return shares

    def can_send(self, bandwidth: Floats, partitions: tuple[Bools, ...]) -> bool:
        """Return whether the source's links are up, and no partition separates its hosts."""
        return bool(bandwidth[self.links].all()) and all(side[self._src] == side[self._dst] for side in partitions)

    def load_per_second(self, bandwidth: Floats) -> LinkLoad:
        """Return the source's load per second on all links, given each link's bandwidth [bit/s]."""
        busy, nbits, peak = np.zeros((3, len(bandwidth)))
        busy[self.links] = self._link_shares(bandwidth)
        peak[self.links] = np.floor(self._coefficients)
        offered = float((self._coefficients * self._rate / self._goodput / bandwidth[self.links]).max())
        nbits[self.links] = peak[self.links] * self._rate / max(offered, 1.0)
        return LinkLoad(nbits, busy, busy, peak, is_background=True)


def _smooth_min(first: Floats, second: Floats) -> Floats:
    """Return a smooth minimum."""
    return np.divide(first * second, first + second, out=np.zeros_like(first), where=first + second > 0)


def background_sources(experiment: Experiment, network: SimNetwork) -> list[BackgroundSource]:
    """Return the sources of an experiment's background traffic."""
    return [
        BackgroundSource(change, network, rng.stream(experiment.scenario.seed, "background", i))
        for i, change in enumerate(experiment.changes)
        if isinstance(change, BackgroundLoad)
    ]
