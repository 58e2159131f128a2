"""How long things take here, beside how long they took for real.

The public import path; the code is in `psgdsim.report.fidelity`.
"""

from psgdsim.report.fidelity import Measurement, Outcome, published, simulate

__all__ = ["Measurement", "Outcome", "published", "simulate"]
