"""One scenario in both modes, quantity by quantity.

The public import path; the code is in `psgdsim.report.fidelity.pairs`.
"""

from psgdsim.report.fidelity.pairs import (
    Comparison,
    Distance,
    Emulation,
    Quantity,
    Source,
    compare,
    folder_for,
    loss_area,
    pair,
    staleness_distance,
)

__all__ = [
    "Comparison",
    "Distance",
    "Emulation",
    "Quantity",
    "Source",
    "compare",
    "folder_for",
    "loss_area",
    "pair",
    "staleness_distance",
]
