"""The global generators around a call of the user's code."""

from __future__ import annotations

import subprocess
import sys

LATE_IMPORT = """
import sys
from psgdsim.base.randomness.factory_rng import seeded_if_imported

assert "numpy.random" not in sys.modules
for _ in range(2):
    with seeded_if_imported(0, "test"):
        import numpy as np

        print(np.random.rand())
"""


def test_numpy_draws_the_same_if_the_block_itself_imports_it():
    result = subprocess.run([sys.executable, "-c", LATE_IMPORT], capture_output=True, text=True, check=True)
    first, second = result.stdout.split()
    assert first == second
