"""How long things take here, beside how long they took for real.

The public import path; the code is in `psgdsim.report.fidelity`.
"""

from psgdsim.report.fidelity import fit_steps
from psgdsim.report.fidelity.curve_errors import CurveComparison, CurvePoint
from psgdsim.report.fidelity.curves import compare_curves

__all__ = ["CurveComparison", "CurvePoint", "compare_curves", "fit_steps"]
