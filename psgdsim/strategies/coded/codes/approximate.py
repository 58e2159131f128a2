"""Approximate gradient codes: decoding is unbiased, or as close to the gradient as the received sums allow."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from psgdsim.base import rng
from psgdsim.base.lazy import np
from psgdsim.strategies.coded.codes.base import GradientCode
from psgdsim.strategies.coded.codes.matrix import APPROXIMATE_RCOND

MAX_DRAWS: Final = 20
"""The maximum number of draws to find a code that leaves out no worker and no block."""


class ApproximateCode(GradientCode):
    """A code that places each block on about d = `copies` workers and decodes from any set of sums.

    Raises:
        ValueError: more copies than workers.
    """

    is_exact = False

    def __init__(self, num: int, stragglers: int, copies: int) -> None:
        super().__init__(num, stragglers)
        if copies > num:
            raise ValueError(f"copies: expected at most world_size ({num}); got {copies}")
        self._copies = copies


class StochasticCode(ApproximateCode):
    """Places each block on d workers, with minimal overlap between blocks. Worker j sends u_j = sum of g_i / d.

    If each worker is missing with probability p, the received sums divided by 1 - p are an unbiased estimate of the
    gradient. If workers are missing independently, the variance is p / (1 - p) times the sum of |u_j|^2. If exactly s
    of N are missing, the variance is N s / (N - s) times the variance among the u_j (with N - 1 in the denominator).

    Source: Bitar, Wootters and El Rouayheb, ISIT 2019, arXiv 1905.05383.

    Args:
        probability: p; s / N if None.

    Example:
        >>> code = StochasticCode(4, 1, 2)
        >>> code.row(3), code.weights([0, 1, 3])[3] == 4 / 3
        ({0: 0.5, 3: 0.5}, True)
    """

    def __init__(self, num: int, stragglers: int, copies: int, probability: float | None = None) -> None:
        super().__init__(num, stragglers, copies)
        self._miss_probability = stragglers / num if probability is None else probability
        self._offsets = _spread_offsets(num, copies)

    def row(self, worker: int) -> dict[int, float]:
        """Return a coefficient of 1 / d for each of the worker's d blocks."""
        return dict.fromkeys(sorted((worker + offset) % self.num_workers for offset in self._offsets), 1 / self._copies)

    def weights(self, arrived: Sequence[int]) -> dict[int, float]:
        """Return the same weight, 1 / (1 - p), for all."""
        return dict.fromkeys(sorted(arrived), 1 / (1 - self._miss_probability))


class BernoulliCode(ApproximateCode):
    """Places each block on each worker with probability d / N, and decodes by least squares.

    The weights a minimise |B_F^T a - 1|^2, where B_F holds the rows of the workers that arrived. The code is redrawn,
    at most 20 times, if a worker has no block or a block has no worker. After that, each such worker or block is paired
    with the block or worker of the same index.

    Source: Charles, Papailiopoulos and Ellenberg, arXiv 1711.06771.

    Example:
        >>> code = BernoulliCode(6, 1, 6)
        >>> list(code.row(2).values()), round(code.decoding_error(code.weights([0, 1, 3])), 9)
        ([1.0, 1.0, 1.0, 1.0, 1.0, 1.0], 0.0)
    """

    def __init__(self, num: int, stragglers: int, copies: int, seed: int = 0) -> None:
        super().__init__(num, stragglers, copies)
        for draw in range(MAX_DRAWS):
            generator = rng.stream(seed, "bernoulli code", num, copies, draw)
            self.matrix = (generator.random((num, num)) < copies / num).astype(float)
            if self.matrix.any(axis=0).all() and self.matrix.any(axis=1).all():
                return
        for i in range(num):
            if not (self.matrix[i].any() and self.matrix[:, i].any()):
                self.matrix[i, i] = 1.0

    def row(self, worker: int) -> dict[int, float]:
        """Return a coefficient of 1 for each block that was drawn for the worker."""
        return {block: 1.0 for block in range(self.num_workers) if self.matrix[worker, block]}

    def weights(self, arrived: Sequence[int]) -> dict[int, float]:
        """Return the minimum-norm weights that come closest to counting each block once."""
        workers = sorted(arrived)
        weights = np.linalg.lstsq(self.matrix[workers].T, np.ones(self.num_workers), rcond=APPROXIMATE_RCOND)[0]
        return dict(zip(workers, weights.tolist(), strict=True))


def _spread_offsets(num: int, size: int) -> list[int]:
    """Greedily choose distinct offsets below `num` whose differences modulo `num` rarely repeat."""
    offsets = [0]
    while len(offsets) < size:
        known = Counter((a - b) % num for a in offsets for b in offsets if a != b)

        def repeats(offset: int, known: Counter[int] = known) -> tuple[int, int]:
            new = Counter(difference % num for chosen in offsets for difference in (offset - chosen, chosen - offset))
            return max(count + known[difference] for difference, count in new.items()), offset

        offsets.append(min(set(range(num)) - set(offsets), key=repeats))
    return offsets
