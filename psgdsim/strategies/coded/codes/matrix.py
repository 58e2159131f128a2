"""Gradient codes defined by a coefficient matrix: decoding, and the check for decodability."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from psgdsim.base import rng
from psgdsim.base.lazy import np
from psgdsim.strategies.coded.codes.base import CodeWeight, GradientCode

MAX_GROWTH: Final = 1e3
"""The largest accepted factor by which decoding multiplies the rounding errors of float32, which are 6e-8."""

MAX_RESIDUAL: Final = 1e-6
"""The tolerance by which a block's total weight may differ from 1."""

MAX_SETS: Final = 20_000
"""A code is checked on every set of stragglers if there are at most this many."""

NUM_SAMPLED_SETS: Final = 256
"""A code that is not checked exhaustively is checked on all sets of neighbours and this many random sets."""

ZERO_TOLERANCE: Final = 1e-12
"""A number below this share of its peers is the rounding error of a zero in float64."""

APPROXIMATE_RCOND: Final = 1e-3
"""Approximate codes treat singular values below this share of the largest as zero, which keeps the weights small."""

_EXACT_RCOND: Final = 3e-7  # likewise for exact codes, whose coefficients may have been rounded to float32
_SETS_PER_BATCH: Final = 64


class WorstCase(NamedTuple):
    """The straggler set that amplifies rounding errors most; `growth` is infinite if decoding fails."""

    stragglers: tuple[int, ...]
    growth: float


class MatrixCode(GradientCode):
    """A code with coefficients of shape `(worker, block, piece)`, decoded with the least rounding error.

    Example:
        >>> code = MatrixCode(np.array([[0.5, 1, 0], [0, 1, -1], [0.5, 0, 1]])[..., None], stragglers=1)
        >>> {worker: round(weight, 9) for worker, weight in code.weights([0, 1]).items()}, code.weights([2])
        ({0: 2.0, 1: -1.0}, None)
    """

    def __init__(self, coefficients: np.ndarray, stragglers: int, *, is_exact: bool = True) -> None:
        num, num_blocks, pieces = coefficients.shape
        super().__init__(num, stragglers, pieces)
        self.num_blocks = num_blocks
        self.is_exact = is_exact
        largest = np.abs(coefficients).max(axis=(1, 2), keepdims=True)
        self.coefficients = np.where(np.abs(coefficients) > ZERO_TOLERANCE * largest, coefficients, 0.0)
        rows = self.coefficients.reshape(num, -1)
        # A packet's rounding error is proportional to its norm, so decoders are found for rows of norm 1.
        self._norms = np.where(rows.any(axis=1), np.linalg.norm(rows, axis=1), 1.0)[:, None]
        self._unit_rows = rows / self._norms
        self._target = np.tile(np.eye(pieces), (num_blocks, 1))

    def row(self, worker: int) -> dict[int, CodeWeight]:
        """Return the blocks with a coefficient other than zero."""
        return _nonzero_rows(self.coefficients[worker])

    def weights(self, arrived: Sequence[int]) -> dict[int, CodeWeight] | None:
        """Return the weights; an approximate code counts each block as close to once as possible."""
        if self.is_exact:
            missing = sorted(set(range(self.num_workers)).difference(arrived))
            [decoder] = self._unit_decoders(np.array([missing], int))
        else:
            decoder = self._closest_decoder(sorted(arrived))
        if not np.isfinite(decoder).all():
            return None
        decoder = np.where(np.abs(decoder) > ZERO_TOLERANCE * np.abs(decoder).max(), decoder, 0.0)
        return _nonzero_rows(decoder / self._norms)

    def error_growth(self) -> float:
        """Return the growth of rounding errors for the worst set of stragglers; 1 for an approximate code."""
        return self.worst_case.growth if self.is_exact else 1.0

    def deviation(self, stragglers: Sequence[int]) -> float:
        """Return how far the best combination of the other workers' rows misses the weight of a block."""
        columns = np.delete(self._unit_rows, list(stragglers), axis=0).T
        return float(np.abs(columns @ np.linalg.lstsq(columns, self._target)[0] - self._target).max())

    def largest_weight(self, straggler_sets: np.ndarray) -> float:
        """Return the largest decoding weight for these sets of stragglers; infinity if a set cannot be decoded."""
        return max(float(np.abs(decoders / self._norms).max()) for decoders in self._decoder_batches(straggler_sets))

    @cached_property
    def worst_case(self) -> WorstCase:
        """The worst of `straggler_sets`."""
        return self.worst_case_among(straggler_sets(self.num_workers, self.stragglers))

    def worst_case_among(self, straggler_sets: np.ndarray) -> WorstCase:
        """Return the worst of these sets of stragglers. Without coding, the growth of rounding errors would be 1."""
        norms = [np.linalg.norm(decoders, axis=1).max(axis=1) for decoders in self._decoder_batches(straggler_sets)]
        growths = np.concatenate(norms) / math.sqrt(self.num_blocks)
        return WorstCase(tuple(straggler_sets[growths.argmax()].tolist()), float(growths.max()))

    def _decoder_batches(self, straggler_sets: np.ndarray) -> Iterator[np.ndarray]:
        for start in range(0, len(straggler_sets), _SETS_PER_BATCH):
            yield self._unit_decoders(straggler_sets[start : start + _SETS_PER_BATCH])

    def _unit_decoders(self, straggler_sets: np.ndarray) -> np.ndarray:
        """Return the smallest weights of the unit rows, `(set, worker, piece)`; infinite for a set that has none.

        Every decoder is the decoder for all workers plus a combination of packets that cancels out. So the unknowns are
        either the survivors' weights, or the combination that gives the stragglers zero weight; the smaller system is
        solved.
        """
        full_decoder, effective, cancelling = self._solution_space
        has_arrived = np.ones((len(straggler_sets), self.num_workers, 1))
        np.put_along_axis(has_arrived, straggler_sets[..., None], 0.0, axis=1)
        if effective.shape[1] < straggler_sets.shape[1]:
            decoders = _least_squares((has_arrived * effective).mT, effective.T @ full_decoder)
        else:
            decoders = full_decoder - cancelling @ _least_squares(
                cancelling[straggler_sets], full_decoder[straggler_sets]
            )
        decoders *= has_arrived
        # Testing one generic mixture of the pieces costs m times less than testing each of them.
        mixture = np.cos(np.arange(self.pieces))
        residuals = np.abs(decoders @ mixture @ self._unit_rows - self._target @ mixture).max(axis=1)
        return np.where(residuals[:, None, None] <= MAX_RESIDUAL, decoders, np.inf)

    @cached_property
    def _solution_space(self) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        """The smallest decoder of all workers, and orthonormal bases of the weights with and without an effect."""
        is_tall = self.num_workers > self._unit_rows.shape[1]
        left, values, right = np.linalg.svd(self._unit_rows, full_matrices=is_tall)
        rank = int((values > _EXACT_RCOND * values[0]).sum())
        full_decoder = left[:, :rank] @ (right[:rank] @ self._target / values[:rank, None])
        return full_decoder, left[:, :rank], left[:, rank:]

    def _closest_decoder(self, workers: list[int]) -> np.ndarray:
        decoder = np.zeros((self.num_workers, self.pieces))
        decoder[workers] = np.linalg.lstsq(self._unit_rows[workers].T, self._target, rcond=APPROXIMATE_RCOND)[0]
        return decoder


def _least_squares(matrices: np.ndarray, targets: np.ndarray) -> np.ndarray:
    """Solve a batch of systems taken from orthonormal bases, so the cut-off is absolute, unlike numpy's."""
    left, values, right = np.linalg.svd(matrices, full_matrices=False)
    inverse = np.divide(1, values, out=np.zeros_like(values), where=values > _EXACT_RCOND)
    solutions: np.ndarray = right.mT @ (inverse[..., None] * (left.mT @ targets))
    return solutions


def _nonzero_rows(matrix: np.ndarray) -> dict[int, CodeWeight]:
    indices = np.flatnonzero(matrix.any(axis=1)).tolist()
    return {index: matrix[index] if matrix.shape[1] > 1 else float(matrix[index, 0]) for index in indices}


def straggler_sets(num: int, stragglers: int, *, limit: int = MAX_SETS, seed: int = 0) -> np.ndarray:
    """Return the sets of stragglers to test, `(set, straggler)`: all up to a limit, and otherwise a sample."""
    if math.comb(num, stragglers) <= limit:
        return np.array(list(itertools.combinations(range(num), stragglers)), int)
    generator = rng.stream(seed, "survivors", num, num - stragglers)
    drawn = [generator.permutation(num)[num - stragglers :] for _ in range(NUM_SAMPLED_SETS)]
    return np.sort([*neighbour_sets(num, stragglers), *drawn], axis=1)


def neighbour_sets(num: int, size: int) -> np.ndarray:
    """Return for each worker i the workers i to i + size - 1, modulo `num`."""
    return np.add.outer(np.arange(num), np.arange(size)) % num
