"""Strategies, sizes and networks, simulated and real: how far the simulator's seconds are off on this machine.

The public import path; the code is in `psgdsim.report.fidelity.suite`.
"""

from psgdsim.report.fidelity.suite import (
    SIZES,
    STEADY,
    STRAGGLING,
    STRATEGIES,
    WHAT_IF,
    Cell,
    cells,
    check_what_if,
    compare_cells,
)

__all__ = ["SIZES", "STEADY", "STRAGGLING", "STRATEGIES", "WHAT_IF", "Cell", "cells", "check_what_if", "compare_cells"]
