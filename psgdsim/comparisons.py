"""Which of several ways to train is better, and whether that is more than chance.

The public import path; the code is in `psgdsim.report.compare`.
"""

from psgdsim.planning import Estimate, Plan
from psgdsim.report.compare.table import Comparison, compare
from psgdsim.report.plots.dispatch import plot

__all__ = ["Comparison", "Estimate", "Plan", "compare", "plot"]
