"""Determine whether the group clock's times equal those of simulated messages, or are estimates."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from psgdsim.base.per_rank import Parted
from psgdsim.sim.arrays.prices.base import Groups, Price
from psgdsim.sim.arrays.prices.traffic import BRIEF
from psgdsim.sim.network.max_min import Bools, Floats

OnEstimate = Callable[[Price | None], None]
"""Called with each collective whose time is estimated, and with None for any other estimate; it may raise `Parted`."""

MAX_OVERLAP: Final = 0.02
"""The share of the time for which fragile collectives may overlap; beyond it, tests had errors of up to 17 %."""


class _Overlaps:
    """The time for which fragile collectives have begun before their predecessors had ended."""

    def __init__(self) -> None:
        self._seconds = 0.0
        self._first_start = 0.0
        self._ends: Floats | None = None

    def add(self, groups: Groups, starts: Floats, ends: Floats) -> None:
        """Count one more collective; raise `Parted` if the overlaps are too long."""
        if self._ends is None:
            self._first_start = float(starts.min())
        else:
            self._seconds += float((self._ends - starts).max(initial=0.0))
        self._ends = groups.latest(ends)
        if self._seconds > MAX_OVERLAP * (ends.max() - self._first_start):
            raise Parted("strategy.algorithm (fast ranks begin a recursive doubling while slow ones are in the last)")


class Exactness:
    """A checker of the collectives of one set of members."""

    def __init__(self, on_estimate: OnEstimate) -> None:
        self._on_estimate = on_estimate
        self._links: dict[Groups, Bools] = {}
        self._ends: dict[Groups, Floats] = {}
        self._overlaps = _Overlaps()
        self._last_end = 0.0
        self._last_end_of_rounds = 0.0

    def check(self, price: Price, starts: Floats, ends: Floats) -> None:
        """Report a collective whose cost is an estimate, or whose messages may share links with another's."""
        if not price.is_exact(starts):
            self._on_estimate(price)
        elif self._may_meet_others(price, starts) or self._may_meet_rounds(price, starts):
            self._on_estimate(None)
        if price.is_fragile:
            self._overlaps.add(price.groups, starts, ends)
        self._ends[price.groups] = ends
        self._last_end = max(self._last_end, float(ends.max()))
        if price.has_shared_rounds:
            self._last_end_of_rounds = self._last_end

    def _may_meet_rounds(self, price: Price, starts: Floats) -> bool:
        """Return whether a worker enters before all have left an earlier collective, and one of the two has rounds."""
        end = self._last_end if price.has_shared_rounds else self._last_end_of_rounds
        return bool(end - starts.min() > BRIEF * price.seconds.max())

    def _may_meet_others(self, price: Price, starts: Floats) -> bool:
        groups = price.groups
        if groups in self._links:
            return bool((starts < self._ends[groups]).any())
        links = price.load.busy > 0
        shares_links = any((links & others).any() for others in self._links.values())
        self._links[groups] = links
        return shares_links
