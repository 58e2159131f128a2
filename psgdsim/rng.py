"""Random streams, each derived from the scenario's seed as `(seed, purpose, numbers...)`.

The public import path; the code is in `psgdsim.base.rng`.
"""

from psgdsim.base.rng import derive, key, stream

__all__ = ["derive", "key", "stream"]
