"""Which of several ways to train is better, and whether that is more than chance.

The public import path; the code is in `psgdsim.report.compare`.
"""

from psgdsim.planning import Estimate, Plan
from psgdsim.report.compare.grid import ComparisonGrid
from psgdsim.report.plots.dispatch import plot
from psgdsim.report.results import Comparison, compare

__all__ = ["Comparison", "ComparisonGrid", "Estimate", "Plan", "compare", "plot"]
