"""Save pytrees of arrays and load them bit for bit: parameters, optimizer states and codec states.

The public import path; the code is in `psgdsim.base.io.checkpoint`.
"""

from psgdsim.base.io.checkpoint import FORMAT, MAX_HEADER, Checkpoint, PyTree, dumps, load, loads, read, save
from psgdsim.base.io.stored_arrays import is_key

__all__ = ["FORMAT", "MAX_HEADER", "Checkpoint", "PyTree", "dumps", "is_key", "load", "loads", "read", "save"]
