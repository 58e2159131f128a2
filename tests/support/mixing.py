"""The speed at which gossip weights mix."""

from __future__ import annotations

import numpy as np

from psgdsim.strategies.gossip.graphs import MixingWeights


def second_eigenvalue(rows: MixingWeights) -> float:
    """Return the second largest absolute eigenvalue of symmetric weights; 1 minus that is the spectral gap.

    In each round of mixing, the distance of all ranks from their mean shrinks by this factor at least.
    """
    matrix = np.zeros((len(rows), len(rows)))
    for rank, row in enumerate(rows):
        matrix[rank, list(row)] = list(row.values())
    return float(np.sort(np.abs(np.linalg.eigvalsh(matrix)))[-2]) if len(rows) > 1 else 0.0
