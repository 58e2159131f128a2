"""Per-rank values in a program that is run once for all ranks.

The public import path; the code is in `psgdsim.base.arrays.per_rank`.
"""

from psgdsim.base.arrays.per_rank import ByRank, Each, PerRank, per_rank, pick
from psgdsim.base.arrays.per_rank import EngineNotApplicable as Parted

__all__ = ["ByRank", "Each", "Parted", "PerRank", "per_rank", "pick"]
