"""Groups of neighbouring ranks that can only train together, such as ranks that divide one model."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from typing import NamedTuple


class RankGroups(NamedTuple):
    """The division of all ranks into groups of `size`; with 1, each rank leaves and joins by itself.

    Example:
        >>> pairs = RankGroups(2)
        >>> pairs.in_complete_groups({0, 2, 3}), pairs.expand_to_groups({0}), pairs.num_missing({0, 2}, least=3)
        ({2, 3}, {0, 1}, 2)
    """

    size: int = 1

    def group_of(self, rank: int) -> range:
        """Return the group of a rank."""
        first = rank - rank % self.size
        return range(first, first + self.size)

    def expand_to_groups(self, ranks: Iterable[int]) -> set[int]:
        """Return all ranks of every group that contains one of `ranks`."""
        return {rank for group in set(map(self.group_of, ranks)) for rank in group}

    def in_complete_groups(self, ranks: Collection[int]) -> set[int]:
        """Return the members of `ranks` whose whole group is in `ranks`."""
        counts = self.counts(ranks)
        return {rank for rank in ranks if counts[self.group_of(rank)] == self.size}

    def counts(self, ranks: Iterable[int]) -> Counter[range]:
        """Return the number of `ranks` in each group."""
        return Counter(map(self.group_of, ranks))

    def num_missing(self, ranks: Iterable[int], least: int) -> int:
        """Return the fewest ranks that must join `ranks`, so that whole groups have at least `least` ranks."""
        num_groups = -(-least // self.size)
        fullest = self.counts(ranks).most_common(num_groups)
        return num_groups * self.size - sum(num for _, num in fullest)
