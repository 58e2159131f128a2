"""Calibration from the step times of a job that already ran.

`steps` reads the measured table. `fitting` chooses quantities from `unknowns`, and `solver` adjusts the values until
the times that `timing` simulates match the table. `result` and `notes` describe the fit. Read `fitting` first.
"""

from psgdsim.report.fidelity.job.fitting import fit_steps
from psgdsim.report.fidelity.job.result import FittedRow, StepFit

__all__ = ["FittedRow", "StepFit", "fit_steps"]
