"""Many runs of one scenario: every combination of some settings, in one folder with one table.

The public import path; the code is in `psgdsim.runs.sweeps` and `psgdsim.report.results`.
"""

from psgdsim.report.results import SweepResult, load_sweep, sweep

__all__ = ["SweepResult", "load_sweep", "sweep"]
