"""Cyclic repetition: each worker of a ring holds the next s + m blocks."""

from __future__ import annotations

import bisect
import itertools
import math
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from psgdsim.base import rng
from psgdsim.base.lazy import np
from psgdsim.data.blocks.order import split_rows
from psgdsim.strategies.coded.codes.base import CodeWeight, GradientCode
from psgdsim.strategies.coded.codes.constructions import small_ring_code
from psgdsim.strategies.coded.codes.fractional import TeamRepetition
from psgdsim.strategies.coded.codes.matrix import (
    MAX_GROWTH,
    MAX_RESIDUAL,
    MAX_SETS,
    NUM_SAMPLED_SETS,
    MatrixCode,
    straggler_sets,
)

GOOD_ENOUGH_WEIGHT: Final = 1e2
"""The search for a `RandomRingCode` ends at a draw whose decoding weights stay below this."""

MAX_DRAWS: Final = 100
"""The maximum number of random rings to draw."""

MAX_RING_STRAGGLERS: Final = 24
"""With more stragglers, rings of over s + m + 2 workers amplify rounding errors too much, so none is drawn."""


@lru_cache(maxsize=8)
def cyclic_code(num: int, stragglers: int, pieces: int, seed: int) -> GradientCode:
    """Return the first code with small rounding errors: one ring, small rings, or else fractional repetition.

    Raises:
        ValueError: stragglers and pieces are too many for float32.
    """
    if pieces == 1 and (ring := _random_ring(num, stragglers, seed)):
        return ring
    teams = fractional_fallback(num, stragglers, pieces)  # if this raises, rings would fail too
    return _small_rings(num, stragglers, pieces, seed) or teams


def fractional_fallback(num: int, stragglers: int, pieces: int) -> GradientCode:
    """Return fractional repetition, with a note that says why."""
    teams = TeamRepetition(num, stragglers, pieces)
    reason = "fractional_repetition is used, because rings would amplify rounding errors"
    teams.note = f"{reason}; {teams.note}" if teams.note else reason
    return teams


class RandomRingCode(GradientCode):
    """Worker i sums up the blocks i, ..., i + s modulo N, with the coefficients in row i of a matrix."""

    def __init__(self, matrix: np.ndarray, stragglers: int) -> None:
        super().__init__(len(matrix), stragglers)
        self.matrix = matrix

    def error_growth(self) -> float:
        """Return the growth of rounding errors for the worst set of stragglers."""
        return MatrixCode(self.matrix[..., None], self.stragglers).error_growth() if self.stragglers else 1.0

    def row(self, worker: int) -> dict[int, float]:
        """Return a row of the matrix."""
        blocks = sorted((worker + i) % self.num_workers for i in range(self.stragglers + 1))
        return {block: float(self.matrix[worker, block]) for block in blocks}

    def weights(self, arrived: Sequence[int]) -> dict[int, float] | None:
        """Return the minimum-norm weights that solve B_F^T a = 1, where F is the set of workers that arrived."""
        workers = sorted(arrived)
        columns = self.matrix[workers].T
        weights = np.linalg.lstsq(columns, np.ones(self.num_workers), rcond=None)[0]
        if np.abs(columns @ weights - 1).max() > MAX_RESIDUAL:
            return None
        return dict(zip(workers, weights.tolist(), strict=True))


def _random_ring(num: int, stragglers: int, seed: int) -> RandomRingCode | None:
    """Return the best of several draws; None unless the weights are small for every set of stragglers."""
    if stragglers == 0:
        return RandomRingCode(np.eye(num), stragglers)
    if math.comb(num, stragglers) > MAX_SETS:
        return None
    trials = straggler_sets(num, stragglers, limit=NUM_SAMPLED_SETS, seed=seed)
    best, lowest = None, MAX_GROWTH
    for draw in range(MAX_DRAWS):
        code = MatrixCode(_draw_coefficients(num, stragglers, seed, draw)[..., None], stragglers)
        if (largest := code.largest_weight(trials)) < lowest:
            best, lowest = code, largest
        if lowest < GOOD_ENOUGH_WEIGHT:
            break
    if best is None or best.largest_weight(straggler_sets(num, stragglers)) > MAX_GROWTH:
        return None
    return RandomRingCode(best.coefficients[..., 0], stragglers)


def _draw_coefficients(num: int, s: int, seed: int, draw: int) -> np.ndarray:
    """Draw the coefficients of Tandon et al.

    H has shape (s, N) and is random, except that its rows sum to 0. Each worker's coefficients lie in the null space of
    H. That space has N - s dimensions, is spanned by any N - s workers, and contains the all-ones vector.
    """
    h = rng.stream(seed, "gradient code", num, s, draw).standard_normal((s, num))
    h[:, -1] = -h[:, :-1].sum(axis=1)
    matrix = np.eye(num)
    for worker in range(num):
        others = [(worker + i) % num for i in range(1, s + 1)]
        matrix[worker, others] = -np.linalg.solve(h[:, others], h[:, worker])
    return matrix


class SmallRingsCode(GradientCode):
    """Groups of neighbouring workers, each with its own blocks and a code that tolerates all s stragglers."""

    def __init__(self, rings: Sequence[MatrixCode]) -> None:
        super().__init__(sum(ring.num_workers for ring in rings), rings[0].stragglers, rings[0].pieces)
        self._rings = rings
        self._first_workers = list(itertools.accumulate((ring.num_workers for ring in rings[:-1]), initial=0))
        if len(rings) > 1:
            self.note = f"{len(rings)} groups of workers code their own blocks, which keeps rounding errors small"

    def error_growth(self) -> float:
        """Return the growth of rounding errors for the worst set of stragglers."""
        return max(ring.error_growth() for ring in self._rings)

    def row(self, worker: int) -> dict[int, CodeWeight]:
        """Return the worker's row in the code of its group."""
        group = bisect.bisect(self._first_workers, worker) - 1
        first = self._first_workers[group]
        return {first + block: coefficient for block, coefficient in self._rings[group].row(worker - first).items()}

    def weights(self, arrived: Sequence[int]) -> dict[int, CodeWeight] | None:
        """Return the weights of all groups."""
        present = set(arrived)
        weights: dict[int, CodeWeight] = {}
        for first, ring in zip(self._first_workers, self._rings, strict=True):
            ring_weights = ring.weights([member for member in range(ring.num_workers) if first + member in present])
            if ring_weights is None:
                return None
            weights |= {first + member: weight for member, weight in ring_weights.items()}
        return weights


def _small_rings(num: int, stragglers: int, pieces: int, seed: int) -> SmallRingsCode | None:
    """Return as many rings as possible; None if any ring amplifies rounding errors too much."""
    sizes = split_rows(num, num // (stragglers + pieces))
    if stragglers > MAX_RING_STRAGGLERS and max(sizes) > stragglers + pieces + 2:
        return None
    rings = {size: small_ring_code(size, stragglers, pieces, seed) for size in set(sizes)}
    if any(ring.worst_case.growth > MAX_GROWTH for ring in rings.values()):
        return None
    return SmallRingsCode([rings[size] for size in sizes])
