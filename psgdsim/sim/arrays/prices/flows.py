"""The paths of many messages as arrays, and their rates in the fluid model."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

import numpy as np

from psgdsim.sim.network.max_min import Bools, Floats, Ints, levels
from psgdsim.sim.network.network import Network

MAX_EXACT: Final = 24
COARSE: Final = 0.05
"""After `MAX_EXACT` changes of the rates, those within this share of the time so far count as one."""


@dataclass(frozen=True, eq=False)
class Load:
    """What a collective adds to the counters of each link.

    Attributes:
        nbits: the bits that the link carries.
        busy: their time at its full bandwidth [s].
        occupied: the sum of its messages' times on it [s].
        most: its number of messages at once.
    """

    nbits: Floats
    busy: Floats
    occupied: Floats
    most: Floats

    @staticmethod
    def in_turn(loads: Sequence[Load]) -> Load:
        """Return the load of several, one after the other."""
        return Load(
            nbits=np.sum([each.nbits for each in loads], axis=0),
            busy=np.sum([each.busy for each in loads], axis=0),
            occupied=np.sum([each.occupied for each in loads], axis=0),
            most=np.max([each.most for each in loads], axis=0),
        )


class Flows:
    """One flow from each of the places `src` to its entry in `dst`; `hosts` has the host of each place.

    Attributes:
        delay: the time before each flow enters its links [s].
        flow: the flow of each entry in the sparse matrix of flows and the links that they load.
        link: the link of each entry.
        cost: the link's busy time per bit of the flow, for each entry [s].
    """

    def __init__(self, network: Network, hosts: Ints, src: Ints, dst: Ints) -> None:
        self.src = src.ravel()
        self.dst = dst.ravel()
        self.has_sharing = network.model.model == "fluid"
        self.num_links = len(network.bandwidths)
        paths = list(map(network.path, hosts[self.src].tolist(), hosts[self.dst].tolist()))
        self.delay: Floats = np.array([path.delay for path in paths], float)
        self.flow = np.repeat(np.arange(len(paths)), [len(path.links) for path in paths])
        self.link = _joined(path.links for path in paths).astype(np.int64)
        self._bandwidth = np.array(network.bandwidths, float)
        self._goodput = paths[0].goodput
        self._penalty = np.array([path.penalty for path in paths])
        self._ceiling = np.array([path.ceiling for path in paths])
        self._coefficient = _joined(path.coefficients for path in paths)
        self.cost = self._coefficient / self._goodput / self._bandwidth[self.link]

    @cached_property
    def are_apart(self) -> bool:
        """Whether no link is loaded by two flows, or crossed twice by one."""
        return bool(np.bincount(self.link).max(initial=0) <= 1 and self._coefficient.max(initial=0) < 2)

    @cached_property
    def pace_alone(self) -> Floats:
        """The time per bit of each flow if it has its links to itself [s]."""
        return self.worst(self.cost, self._penalty / self._ceiling / self._goodput)

    def pace(self, nbits: Floats) -> Floats:
        """Return the mean time per bit of each flow if all send a message of these sizes at the same time [s]."""
        if self.are_apart or not self.has_sharing:
            return self.pace_alone
        now = 0.0
        left = np.where(self.pace_alone > 0, nbits, 0.0)
        ends = self.delay.copy()
        for num_changes in itertools.count():
            if not left.any():
                break
            is_live = (left > 0) & (self.delay <= now)
            pace = self._shared_pace(is_live)
            finish = now + left[is_live] * pace
            then = min(finish.min(initial=np.inf), self.delay[self.delay > now].min(initial=np.inf))
            then *= 1 + (1e-9 if num_changes < MAX_EXACT else COARSE)
            ends[is_live] = finish
            left[is_live] = np.maximum(finish - then, 0.0) / pace
            now = then
        mean: Floats = np.maximum((ends - self.delay) / nbits, self.pace_alone)
        return mean

    def _shared_pace(self, is_live: Bools) -> Floats:
        weight = self._coefficient / self._penalty[self.flow]
        level = levels(self._bandwidth, self.flow, self.link, weight, self._ceiling, is_live)
        pace: Floats = self._penalty[is_live] / level[is_live] / self._goodput
        return pace

    def worst(self, of_entries: Floats, least: Floats) -> Floats:
        """Return for each flow the largest value of its entries, but at least its value in `least`."""
        worst = least.copy()
        np.maximum.at(worst, self.flow, of_entries)
        return worst

    def on_links(self, of_entries: Floats) -> Floats:
        """Return the sum of each link's entries."""
        return np.bincount(self.link, of_entries, self.num_links).astype(float)

    def load(self, nbits: Floats, pace: Floats, weight: float = 1.0) -> Load:
        """Return the load if each flow stands for `weight` messages of `nbits` bits, at a pace [s/bit]."""
        crossings = weight * np.floor(self._coefficient)  # the fraction is that of acknowledgements
        each = nbits.ravel()[self.flow]
        return Load(
            nbits=self.on_links(crossings * each),
            busy=self.on_links(weight * self.cost * each),
            occupied=self.on_links(crossings * each * pace[self.flow]),
            most=self.on_links(crossings),
        )


def _joined(rows: Iterable[Sequence[float]]) -> Floats:
    return np.fromiter(itertools.chain.from_iterable(rows), float)
