"""Determine whether the group clock gives the same times as simulated messages, or only estimates."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.sim.group_clock.costs.base import CollectiveCostModel, GroupLayout
from psgdsim.sim.group_clock.costs.traffic import OVERLAP_TOLERANCE
from psgdsim.sim.network.max_min import Bools, Floats

OnEstimate = Callable[[CollectiveCostModel | None], None]
"""Called with each estimated collective, and with None for any other estimate; may raise `EngineNotApplicable`."""

MAX_OVERLAP: Final = 0.02
"""The share of the time for which fragile collectives may overlap; with more, test errors reached 17 %."""


class ExactnessChecker:
    """A checker of the collectives of one set of members."""

    def __init__(self, on_estimate: OnEstimate) -> None:
        self._on_estimate = on_estimate
        self._links: dict[GroupLayout, Bools] = {}
        self._ends: dict[GroupLayout, Floats] = {}
        self._overlap_seconds = 0.0
        self._fragile: tuple[float, Floats] | None = None  # the first one's start, and the last one's ends [s]
        self._last_end = 0.0
        self._last_end_of_rounds = 0.0

    def check(self, cost: CollectiveCostModel, starts: Floats, ends: Floats) -> None:
        """Report a collective whose cost is an estimate, or whose messages may share links with another's."""
        if not cost.is_exact(starts):
            self._on_estimate(cost)
        elif self._may_share_links(cost, starts) or self._may_overlap_rounds(cost, starts):
            self._on_estimate(None)
        if cost.is_fragile:
            self._count_overlap(cost.groups, starts, ends)
        self._ends[cost.groups] = ends
        self._last_end = max(self._last_end, float(ends.max()))
        if cost.has_shared_rounds:
            self._last_end_of_rounds = self._last_end

    def _count_overlap(self, groups: GroupLayout, starts: Floats, ends: Floats) -> None:
        """Count a fragile collective's overlap with the last; raise `EngineNotApplicable` if the total is too long."""
        first_start, last_ends = self._fragile or (float(starts.min()), starts)
        self._overlap_seconds += float((last_ends - starts).max(initial=0.0))
        self._fragile = first_start, groups.latest_in_group(ends)
        if self._overlap_seconds > MAX_OVERLAP * (ends.max() - first_start):
            raise EngineNotApplicable(
                "strategy.algorithm (fast ranks begin a recursive doubling while slow ones are in the last)"
            )

    def _may_overlap_rounds(self, cost: CollectiveCostModel, starts: Floats) -> bool:
        """Return whether a worker enters before all have left an earlier collective, and one of the two has rounds."""
        end = self._last_end if cost.has_shared_rounds else self._last_end_of_rounds
        return bool(end - starts.min() > OVERLAP_TOLERANCE * cost.seconds.max())

    def _may_share_links(self, cost: CollectiveCostModel, starts: Floats) -> bool:
        groups = cost.groups
        if groups in self._links:
            return bool((starts < self._ends[groups]).any())
        links = cost.load.busy > 0
        shares_links = any((links & others).any() for others in self._links.values())
        self._links[groups] = links
        return shares_links
