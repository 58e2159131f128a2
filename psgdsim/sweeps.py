"""Many runs of one scenario: every combination of some settings, in one folder with one table.

The public import path; the code is in `psgdsim.runs.sweeps`.
"""

from psgdsim.runs.sweeps import SweepResult, load_sweep, sweep

__all__ = ["SweepResult", "load_sweep", "sweep"]
