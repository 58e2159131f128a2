"""Random streams, each derived from the scenario's seed as `(seed, purpose, numbers...)`.

The public import path; the code is in `psgdsim.base.rng`.
"""

from psgdsim.base.rng import stream

__all__ = ["stream"]
