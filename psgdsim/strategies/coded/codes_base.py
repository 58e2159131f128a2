"""The gradient code interface: which blocks each worker sums, and how to decode the received sums."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import ClassVar


class GradientCode(ABC):
    """A code for N = `num` workers and N blocks that tolerates s = `stragglers` missing workers.

    Raises:
        ValueError: there is no such code.

    Attributes:
        is_exact: whether decoding gives the exact gradient.
    """

    is_exact: ClassVar[bool] = True

    def __init__(self, num: int, stragglers: int) -> None:
        if stragglers >= num:
            raise ValueError(f"stragglers: expected less than world_size ({num}); got {stragglers}")
        self.num, self.stragglers = num, stragglers

    @abstractmethod
    def row(self, worker: int) -> dict[int, float]:
        """Return the coefficients of the blocks that a worker sums up, by block, ascending."""

    @abstractmethod
    def weights(self, arrived: Sequence[int]) -> dict[int, float] | None:
        """Return the weights, by ascending worker, that combine the sums so that each block counts once.

        Args:
            arrived: the workers whose sums have arrived, in arrival order.

        Returns:
            Weights of some of these workers; None if their sums are not enough.
        """

    def error(self, weights: Mapping[int, float]) -> float:
        """Return the decoding error: the sum of the squared deviations of each block's total weight from 1."""
        counts = dict.fromkeys(range(self.num), 0.0)
        for worker, weight in weights.items():
            for block, coefficient in self.row(worker).items():
                counts[block] += weight * coefficient
        return sum((count - 1) ** 2 for count in counts.values())
