"""How long things take here, beside how long they took for real.

The public import path; the code is in `psgdsim.report.fidelity`.
"""

from psgdsim.report.fidelity import FittedRow, Measurement, Outcome, StepFit, fit_steps, published, simulate
from psgdsim.report.fidelity.curve_errors import CurveComparison, CurvePoint
from psgdsim.report.fidelity.curves import compare_curves

__all__ = [
    "CurveComparison",
    "CurvePoint",
    "FittedRow",
    "Measurement",
    "Outcome",
    "StepFit",
    "compare_curves",
    "fit_steps",
    "published",
    "simulate",
]
