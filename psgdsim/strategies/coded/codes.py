"""Gradient codes: the coefficients of each worker's sum, and how any N - s sums decode to the full gradient."""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from functools import cached_property
from typing import Final, Literal

from psgdsim.base import rng
from psgdsim.base.lazy import np
from psgdsim.strategies.coded.approximate_codes import BernoulliCode, StochasticCode
from psgdsim.strategies.coded.codes_base import GradientCode

CodeName = Literal["fractional_repetition", "cyclic_repetition", "stochastic", "bernoulli"]

GOOD: Final = 1e2
"""A code is accepted immediately if its decoding weights stay below this in all trials."""

BAD: Final = 1e3
"""Codes with larger decoding weights are rejected, because the weights amplify float32 rounding errors (6e-8)."""

MAX_DRAWS: Final = 100
"""The maximum number of random codes to draw."""

MAX_TRIALS: Final = 256
"""The number of random survivor sets on which a code is tested. If there are no more than this, all are tested."""

MAX_RESIDUAL: Final = 1e-6
"""The tolerance by which a block's total weight may differ from 1."""


class FractionalRepetition(GradientCode):
    """N / (s + 1) groups; all workers of a group hold the same s + 1 blocks and send their plain sum.

    Example:
        >>> code = FractionalRepetition(6, 2)
        >>> code.row(4), code.weights([5, 4, 2, 0]), code.weights([3, 4, 5])
        ({3: 1.0, 4: 1.0, 5: 1.0}, {2: 1.0, 5: 1.0}, None)
    """

    def __init__(self, num: int, stragglers: int) -> None:
        super().__init__(num, stragglers)
        self._size = stragglers + 1
        if num % self._size:
            fitting = [str(size - 1) for size in range(1, num + 1) if num % size == 0]
            raise ValueError(
                f"stragglers: expected s + 1 to divide world_size ({num}) with code 'fractional_repetition', so s one "
                f"of {', '.join(fitting)}; got {stragglers}; or use code 'cyclic_repetition'"
            )

    def row(self, worker: int) -> dict[int, float]:
        """Return a coefficient of 1 for each block of the worker's group."""
        first = worker - worker % self._size
        return dict.fromkeys(range(first, first + self._size), 1.0)

    def weights(self, arrived: Sequence[int]) -> dict[int, float] | None:
        """Return a weight of 1 for the first worker to arrive from each group."""
        firsts: dict[int, int] = {}
        for worker in arrived:
            firsts.setdefault(worker // self._size, worker)
        is_enough = len(firsts) == self.num // self._size
        return dict.fromkeys(sorted(firsts.values()), 1.0) if is_enough else None


class CyclicRepetition(GradientCode):
    """Worker i sums up the blocks i, ..., i + s modulo N with random coefficients.

    H has shape (s, N) and is random, except that its rows sum to 0. Each worker's coefficients lie in the null space of
    H. That space has N - s dimensions, is spanned by any N - s workers, and contains the all-ones vector. H is redrawn
    if some survivor set needs large decoding weights, and the best draw is kept.

    Raises:
        ValueError: no draw is good enough.

    Example:
        >>> code = CyclicRepetition(5, 1)
        >>> list(code.row(4)), code.row(4)[4], code.weights([0, 1, 2])
        ([0, 4], 1.0, None)
    """

    def __init__(self, num: int, stragglers: int, seed: int = 0) -> None:
        super().__init__(num, stragglers)
        self._seed = seed
        self.matrix = self._best()

    def row(self, worker: int) -> dict[int, float]:
        """Return a row of the matrix."""
        blocks = sorted((worker + i) % self.num for i in range(self.stragglers + 1))
        return {block: float(self.matrix[worker, block]) for block in blocks}

    def weights(self, arrived: Sequence[int]) -> dict[int, float] | None:
        """Return the minimum-norm weights that solve B_F^T a = 1, where F is the set of workers that arrived."""
        workers = sorted(arrived)
        weights, residual = _solve(self.matrix[workers])
        return None if residual > MAX_RESIDUAL else dict(zip(workers, weights.tolist(), strict=True))

    def _best(self) -> np.ndarray:
        """Return the coefficients of the best draw, `(N, N)`."""
        best, lowest = None, math.inf
        for draw in range(MAX_DRAWS):
            matrix = self._draw(draw)
            largest = 0.0
            for survivors in self._trials:
                largest = max(largest, self._amplification(matrix, survivors))
                if largest >= lowest:
                    break
            else:
                best, lowest = matrix, largest
            if lowest < GOOD:
                break
        if best is None or lowest > BAD:
            raise ValueError(
                f"stragglers: {self.stragglers} of {self.num} are too many for code 'cyclic_repetition': decoding "
                f"would multiply rounding errors by {lowest:.2g}, expected at most {BAD:.0g}; use fewer, or code "
                "'fractional_repetition'"
            )
        return best

    def _draw(self, draw: int) -> np.ndarray:
        num, s = self.num, self.stragglers
        h = rng.stream(self._seed, "gradient code", num, s, draw).standard_normal((s, num))
        h[:, -1] = -h[:, :-1].sum(axis=1)
        matrix = np.eye(num)
        for worker in range(num):
            others = [(worker + i) % num for i in range(1, s + 1)]
            matrix[worker, others] = -np.linalg.solve(h[:, others], h[:, worker])
        return matrix

    def _amplification(self, matrix: np.ndarray, survivors: Sequence[int]) -> float:
        """Return the largest decoding weight for these survivors, or infinity if they cannot decode."""
        weights, residual = _solve(matrix[list(survivors)])
        return math.inf if residual > MAX_RESIDUAL else float(abs(weights).max())

    @cached_property
    def _trials(self) -> list[tuple[int, ...]]:
        """The sets of N - s workers to test: all of them, or a sample."""
        num, left = self.num, self.num - self.stragglers
        if math.comb(num, left) <= MAX_TRIALS:
            return list(itertools.combinations(range(num), left))
        generator = rng.stream(self._seed, "survivors", num, left)
        draws = [generator.permutation(num)[:left].tolist() for _ in range(MAX_TRIALS)]
        runs = [[(first + i) % num for i in range(left)] for first in range(num)]  # adjacent stragglers
        return [tuple(sorted(each)) for each in (*runs, *draws)]


def _solve(rows: np.ndarray) -> tuple[np.ndarray, float]:
    """Return the least-squares weights that combine the rows into all ones, and the largest residual."""
    weights = np.linalg.lstsq(rows.T, np.ones(rows.shape[1]), rcond=None)[0]
    return weights, float(np.abs(rows.T @ weights - 1).max())


def make_code(name: CodeName, num: int, stragglers: int, seed: int = 0, copies: int | None = None) -> GradientCode:
    """Return a code for `num` workers and blocks, where only approximate codes take `copies`.

    Raises:
        ValueError: there is no such code.
    """
    if name == "fractional_repetition":
        return FractionalRepetition(num, stragglers)
    if name == "cyclic_repetition":
        return CyclicRepetition(num, stragglers, seed)
    copies = min(num, stragglers + 1) if copies is None else copies
    if name == "stochastic":
        return StochasticCode(num, stragglers, copies)
    return BernoulliCode(num, stragglers, copies, seed)
