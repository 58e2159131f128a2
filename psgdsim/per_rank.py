"""Per-rank values in a program that is run once for all ranks.

The public import path; the code is in `psgdsim.base.arrays.per_rank`.
"""

from psgdsim.base.arrays.per_rank import pick

__all__ = ["pick"]
