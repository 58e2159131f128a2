"""Fractional repetition: workers send plain sums of blocks, and several workers send the same sum."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from psgdsim.strategies.coded.codes.base import CodeWeight, GradientCode
from psgdsim.strategies.coded.codes.constructions import single_block_code
from psgdsim.strategies.coded.codes.matrix import MAX_GROWTH


@lru_cache(maxsize=8)
def fractional_code(num: int, stragglers: int, pieces: int) -> GradientCode:
    """Return a code of fractional repetition for any number of workers.

    Raises:
        ValueError: stragglers and pieces are too many for float32.
    """
    if pieces == 1 and num % (stragglers + 1) == 0:
        return FractionalRepetition(num, stragglers)
    return TeamRepetition(num, stragglers, pieces)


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

    def row(self, worker: int) -> dict[int, float]:
        """Return a coefficient of 1 for each block of the worker's group."""
        first = worker - worker % self._size
        return dict.fromkeys(range(first, first + self._size), 1.0)

    def weights(self, arrived: Sequence[int]) -> dict[int, float] | None:
        """Return a weight of 1 for the first worker to arrive from each group."""
        firsts: dict[int, int] = {}
        for worker in arrived:
            firsts.setdefault(worker // self._size, worker)
        is_enough = len(firsts) == self.num_workers // self._size
        return dict.fromkeys(sorted(firsts.values()), 1.0) if is_enough else None


class TeamRepetition(GradientCode):
    """Worker i is in team i modulo s + m, and each team divides all blocks among its workers.

    The packets of a team add up to one combination of the gradient's m pieces. Any s stragglers leave m teams complete,
    which is enough. So rounding errors do not grow with N, but the workers of smaller teams compute more blocks.

    Raises:
        ValueError: stragglers and pieces are too many for float32.

    Example:
        >>> [list(TeamRepetition(5, 1, 1).row(worker)) for worker in range(5)]
        [[0], [0, 1], [1, 2], [2, 3, 4], [3, 4]]
    """

    def __init__(self, num: int, stragglers: int, pieces: int) -> None:
        super().__init__(num, stragglers, pieces)
        self._team_code = single_block_code(stragglers, pieces)
        if self._team_code.worst_case.growth > MAX_GROWTH:
            raise ValueError(
                f"pieces: expected at most {_max_pieces(stragglers)} with {stragglers} stragglers; got {pieces}, "
                f"for which decoding would multiply rounding errors by more than {MAX_GROWTH:,.0f}"
            )
        if num % self._team_code.num_workers:
            loads = [len(self.row(worker)) for worker in range(num)]
            team_size = self._team_code.num_workers
            self.note = f"workers compute {min(loads)} to {max(loads)} blocks, as {team_size} does not divide {num}"

    def error_growth(self) -> float:
        """Return the growth of rounding errors for the worst set of stragglers."""
        return self._team_code.error_growth()

    def row(self, worker: int) -> dict[int, CodeWeight]:
        """Return the team's coefficient for each block in the worker's share."""
        position, team = divmod(worker, self._team_code.num_workers)
        size = len(range(team, self.num_workers, self._team_code.num_workers))
        blocks = range(position * self.num_workers // size, (position + 1) * self.num_workers // size)
        return dict.fromkeys(blocks, self._team_code.row(team)[0])

    def weights(self, arrived: Sequence[int]) -> dict[int, CodeWeight] | None:
        """Return the team's weight for each worker of a complete team."""
        num_teams = self._team_code.num_workers
        incomplete = {worker % num_teams for worker in set(range(self.num_workers)).difference(arrived)}
        by_team = self._team_code.weights([team for team in range(num_teams) if team not in incomplete])
        if by_team is None:
            return None
        return {worker: by_team[worker % num_teams] for worker in sorted(arrived) if worker % num_teams in by_team}


def _max_pieces(stragglers: int) -> int:
    pieces = 1
    while single_block_code(stragglers, pieces + 1).worst_case.growth <= MAX_GROWTH:
        pieces += 1
    return pieces
