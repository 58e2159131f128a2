"""Exact codes in which s + m workers hold each block, and send 1/m of a gradient: the trade-off of Ye and Abbe.

The paper's polynomials (ICML 2018, arXiv 1802.03475) amplify rounding errors too much for float32, so these codes keep
the trade-off and use other matrices.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from psgdsim.base import rng
from psgdsim.base.lazy import np
from psgdsim.strategies.coded.codes.matrix import MatrixCode, neighbour_sets

NUM_DRAWS: Final = 20
"""A code with random coefficients is the best of this many."""

BlockHolders = Sequence[Sequence[int]]
"""The workers that hold each block; all blocks have equally many."""


def no_straggler_code(num: int, holders: BlockHolders) -> MatrixCode:
    """Return a code for `num` workers with as many pieces as a block has holders.

    The sum is `decoder @ packets`, so the holders of a block weight its pieces with the inverse of their columns of the
    decoder. If the holders are neighbours, all weights are 0, 1 or -1.

    Example:
        >>> no_straggler_code(3, [(0, 1), (1, 2), (0, 2)]).coefficients[0].tolist()
        [[1.0, 0.0], [0.0, 0.0], [1.0, -1.0]]
    """
    pieces = len(holders[0])
    decoder = tiled_identities(pieces, num)
    if any(abs(np.linalg.det(decoder[:, workers])) < 0.5 for workers in holders):  # they are whole numbers
        decoder = _harmonic_matrix(num, pieces).T
    coefficients = np.zeros((num, len(holders), pieces))
    for block, workers in enumerate(holders):
        coefficients[workers, block] = np.linalg.inv(decoder[:, workers])
    return MatrixCode(coefficients, stragglers=0)


def tiled_identities(rows: int, columns: int) -> np.ndarray:
    """Fill a matrix with identities, as Euclid's algorithm fills a rectangle with squares.

    Any `rows` cyclically adjacent columns are then independent.

    Example:
        >>> tiled_identities(2, 5).tolist()
        [[1.0, 0.0, 1.0, 0.0, 1.0], [0.0, 1.0, 0.0, 1.0, 1.0]]
    """
    num_whole, rest = divmod(columns, rows)
    tiles = [np.eye(rows)] * num_whole
    if rest:
        tiles.append(tiled_identities(rest, rows).T)
    return np.hstack(tiles)


def single_block_code(stragglers: int, pieces: int) -> MatrixCode:
    """Return the code of s + m workers that all hold the same block."""
    coefficients = _harmonic_matrix(stragglers + pieces, pieces) if stragglers else np.eye(pieces)
    return MatrixCode(coefficients[:, None], stragglers)


def small_ring_code(num: int, stragglers: int, pieces: int, seed: int) -> MatrixCode:
    """Return a code in which worker i has the blocks i to i + s + m - 1; rounding errors grow quickly with `num`."""
    if num == stragglers + pieces:
        return MatrixCode(single_block_code(stragglers, pieces).coefficients.repeat(num, axis=1), stragglers)
    if not stragglers:
        return no_straggler_code(num, ((neighbour_sets(num, pieces) - pieces + 1) % num).tolist())
    generator = rng.stream(seed, "ring code", num, stragglers, pieces)
    draws = (_draw_ring(num, stragglers, pieces, generator) for _ in range(NUM_DRAWS))
    hardest_sets = neighbour_sets(num, stragglers)
    return min(draws, key=lambda code: code.worst_case_among(hardest_sets).growth)


def _draw_ring(num: int, stragglers: int, pieces: int, generator: np.random.Generator) -> MatrixCode:
    """Draw packets that combine N - s vectors, so that any N - s packets determine these vectors.

    The first m vectors are the pieces of the sum. The other vectors cancel each block in the packets of workers that
    lack the block.
    """
    size = num - stragglers
    rotation, triangle = np.linalg.qr(generator.standard_normal((size, size)))
    mixing = _harmonic_matrix(num, size) @ (rotation * np.sign(np.diag(triangle)))  # the same signs with every LAPACK
    wanted, spare = mixing[:, :pieces], mixing[:, pieces:]
    coefficients = np.zeros((num, num, pieces))
    for block, lacking in enumerate((neighbour_sets(num, size - pieces) + 1) % num):
        coefficients[:, block] = wanted - spare @ np.linalg.solve(spare[lacking], wanted[lacking])
        coefficients[lacking, block] = 0.0
    return MatrixCode(coefficients, stragglers)


def _harmonic_matrix(num: int, size: int) -> np.ndarray:
    """Return the `size` slowest waves at `num` points of a circle.

    Any `size` rows are independent. Neighbours are the closest to dependent, so the hardest stragglers are known.
    """
    frequencies = np.arange(size) - (size - 1) / 2
    angles = 2 * np.pi / num * np.outer(np.arange(num), frequencies)
    return np.cos(angles) + np.sin(angles)
