"""Save pytrees of arrays and load them bit for bit: parameters, optimizer states and codec states.

The public import path; the code is in `psgdsim.base.io.checkpoint`.
"""

from psgdsim.base.io.checkpoint import load, save

__all__ = ["load", "save"]
