"""Start many real runs quickly, from one process that has imported the libraries.

The public import path; the code is in `psgdsim.real.launchers.launch`.
"""

from psgdsim.real.launchers.launch import kept_template

__all__ = ["kept_template"]
