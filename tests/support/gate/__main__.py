"""`python -m gate FUNCTION ARGUMENTS...` calls a function of `results.py`, for `.ci/run`."""

import sys

from gate import results

sys.exit(getattr(results, sys.argv[1])(*sys.argv[2:]))
