"""What bounded a run, and what would bound it if settings were different.

The public import path; the code is in `psgdsim.report.explain`.
"""

from psgdsim.report.explain import Bound, Explanation, WhatIf, explain, what_if

__all__ = ["Bound", "Explanation", "WhatIf", "explain", "what_if"]
