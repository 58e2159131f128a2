"""The gradient code interface: which blocks each worker sums, and how to decode the received sums."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, TypeAlias

from psgdsim.base.lazy import np

CodeWeight: TypeAlias = Any
"""A float; in a code with several pieces, an array with one for each piece."""


class GradientCode(ABC):
    """A code for N = `num` workers that tolerates s = `stragglers` missing workers.

    Each block's gradient is cut into m = `pieces` pieces. A worker sends one packet of the size of a piece: a weighted
    sum of the pieces of its blocks. Each piece of the whole gradient is a weighted sum of N - s packets.

    Attributes:
        num_blocks: the number of blocks; N unless overridden by a subclass.
        is_exact: whether decoding gives the exact gradient.
        note: a note on the code, shown before the run; may be empty.
    """

    is_exact = True
    note = ""

    def __init__(self, num: int, stragglers: int, pieces: int = 1) -> None:
        self.num_workers = num
        self.num_blocks = num
        self.stragglers = stragglers
        self.pieces = pieces

    @abstractmethod
    def row(self, worker: int) -> dict[int, CodeWeight]:
        """Return the coefficients of the blocks that a worker sums up, by block, ascending."""

    @abstractmethod
    def weights(self, arrived: Sequence[int]) -> dict[int, CodeWeight] | None:
        """Return the weights, by ascending worker, that combine the sums so that each block counts once.

        Args:
            arrived: the workers whose sums have arrived, in arrival order.

        Returns:
            Weights for a subset of `arrived`; None if the received sums are not enough.
        """

    def error_growth(self) -> float:
        """Return the largest factor by which exact decoding multiplies the rounding errors of the packets."""
        return 1.0

    def holders(self) -> list[tuple[int, ...]]:
        """Return the workers that compute each block, in ascending order."""
        holders: list[list[int]] = [[] for _ in range(self.num_blocks)]
        for worker in range(self.num_workers):
            for block in self.row(worker):
                holders[block].append(worker)
        return [tuple(workers) for workers in holders]

    def redundancy(self, rows: Sequence[int]) -> float:
        """Return the mean number of workers that compute a sample, given the samples of each block."""
        return sum(rows[block] for worker in range(self.num_workers) for block in self.row(worker)) / sum(rows)

    def decoding_error(self, weights: Mapping[int, CodeWeight]) -> float:
        """Return the decoding error: the sum of the squared deviations of each block's total weight from 1.

        With several pieces, the error is the mean over the pieces, and includes the leakage from one piece into
        another.
        """
        counts = np.zeros((self.num_blocks, self.pieces, self.pieces))
        for worker, weight in weights.items():
            for block, coefficient in self.row(worker).items():
                counts[block] += np.outer(weight, coefficient)
        squares: list[float] = np.square(counts - np.eye(self.pieces)).ravel().tolist()
        return sum(squares) / self.pieces
