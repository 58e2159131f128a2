"""Which ranks hold which block: redundancy r means that r ranks compute each block's gradient."""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import Any, Final, Literal

from psgdsim.base.arrays.per_rank import EngineNotApplicable, PerRank, per_rank, pick
from psgdsim.base.errors import name_hint
from psgdsim.base.parts.aliases import FamilyAliases
from psgdsim.base.parts.matrix_parts import MatrixPart, matrix_spec
from psgdsim.base.parts.registry import PartRegistry, RegisteredPart
from psgdsim.base.parts.settings import Count

AssignmentName = Literal["subsets", "duplicate", "cyclic"]

Redundancy = Count | Literal["all but one"]
"""The number of workers that compute each block."""

MAX_BLOCKS: Final = 100_000
"""The maximum number of blocks in an assignment."""

MAX_HOLDINGS: Final = 2_000_000
"""The maximum number of (block, rank) pairs in an assignment."""


@dataclass(frozen=True)
class Assignment:
    """The ranks that hold each block, ascending.

    Example:
        >>> assignment = cyclic(world_size=3, redundancy=2)
        >>> assignment.holders
        ((0, 1), (1, 2), (0, 2))
        >>> assignment.blocks_of(0), assignment.owner(2)
        ((0, 2), 0)
    """

    holders: tuple[tuple[int, ...], ...]

    @property
    def num_blocks(self) -> int:
        """The number of blocks."""
        return len(self.holders)

    def blocks_of(self, rank: Any) -> tuple[Any, ...]:
        """Return the blocks that a rank holds, ascending; empty for a rank that holds none.

        Args:
            rank: a rank; or a `PerRank` of ranks, in which case each entry of the result is a `PerRank` of blocks.
        """
        if type(rank) is PerRank:
            held = [self.blocks_of(member) for member in rank.items]
            if len(set(map(len, held))) > 1:
                raise EngineNotApplicable("ranks hold different numbers of blocks")
            return tuple(per_rank(blocks) for blocks in zip(*held, strict=True))
        return self._blocks_by_rank.get(rank, ())

    def owner(self, block: Any) -> Any:
        """Return the smallest rank that holds a block; for a `PerRank` of blocks, each block's owner."""
        return pick(self.holders, block)[0]

    def owned_rows(self, rows: Sequence[int], world_size: int) -> Sequence[int]:
        """Return the number of samples that each rank owns, given the number in each block."""
        if self._is_owner_identity and self.num_blocks == world_size:
            return rows
        owned = [0] * world_size
        for ranks, num in zip(self.holders, rows, strict=True):
            owned[ranks[0]] += num
        return owned

    @cached_property
    def _is_owner_identity(self) -> bool:
        return all(ranks[0] == block for block, ranks in enumerate(self.holders))

    @cached_property
    def _blocks_by_rank(self) -> dict[int, tuple[int, ...]]:
        blocks: dict[int, list[int]] = {}
        for block, ranks in enumerate(self.holders):
            for rank in ranks:
                blocks.setdefault(rank, []).append(block)
        return {rank: tuple(held) for rank, held in blocks.items()}


@dataclass(frozen=True, eq=False)
class AssignmentPart(MatrixPart):
    """A block assignment that a scenario names, before the number of workers is known."""

    key = "assignment"
    randomness_advice = "draw from `np.random.default_rng(seed)`, with a parameter `seed: int = 0`"

    def build(self, world_size: int, redundancy: int) -> Assignment:
        """Return the assignment for a number of workers.

        Raises:
            ValueError: the assignment is impossible, or the matrix does not put each block on `redundancy` workers.
        """
        _check_redundancy(world_size, redundancy)
        if isinstance(assignment := self.call(world_size=world_size, redundancy=redundancy), Assignment):
            return assignment
        holds = self.matrix(world_size=world_size, redundancy=redundancy)
        if holds.ndim != 2:
            raise self.error(f"expected the shape (workers, blocks); got {holds.shape}")
        if others := set(holds.ravel().tolist()) - {0, 1}:
            raise self.error(f"expected 1 where a worker computes a block, and otherwise 0; got {max(others):g}")
        if idle := [rank for rank, row in enumerate(holds) if not row.any()]:
            raise self.error(f"expected a block for each worker; got only zeros for worker {idle[0]}")
        holders = tuple(tuple(column.nonzero()[0].tolist()) for column in holds.T)
        for block, ranks in enumerate(holders):
            if len(ranks) != redundancy:
                expected = f"as many workers for each block as the redundancy, {redundancy}"
                raise self.error(f"expected {expected}; got {len(ranks)} for block {block}")
        return Assignment(holders)


_NAMES: Final = FamilyAliases(
    parse_shorthand=matrix_spec,
    usage_line="strategy: {kind: coded_shuffle, code: linear, redundancy: 2, assignment: $value}",
)

assignments = PartRegistry("assignment", product=AssignmentPart, names=_NAMES, supplied=("world_size", "redundancy"))
register_assignment = assignments.register


@register_assignment("subsets")
def subsets(world_size: int, redundancy: int) -> Assignment:
    """Give one block to every set of r ranks, in lexicographic order: C(K, r) blocks.

    Each rank holds C(K-1, r-1) blocks; any two ranks share equally many.
    Source: Li, Maddah-Ali, Yu and Avestimehr, "A Fundamental Tradeoff between Computation and Communication
    in Distributed Computing", IEEE T-IT 2018, arXiv 1604.07086.

    Raises:
        ValueError: redundancy is not within 1..world_size, or there are too many blocks.
    """
    _check_redundancy(world_size, redundancy)
    # Below r = K there are at least K blocks: too many ranks are too many blocks, and comb() would take long.
    is_countable = redundancy == world_size or world_size <= MAX_BLOCKS
    _check_size("subsets", math.comb(world_size, redundancy) if is_countable else world_size, redundancy)
    return Assignment(tuple(itertools.combinations(range(world_size), redundancy)))


@register_assignment("duplicate")
def duplicate(world_size: int, redundancy: int) -> Assignment:
    """Form K/r groups of r consecutive ranks; every rank of a group holds the group's one block.

    Source: fractional repetition of Tandon et al., "Gradient Coding", ICML 2017, arXiv 1612.03301.

    Raises:
        ValueError: redundancy does not divide world_size, or is not within 1..world_size.
    """
    _check_redundancy(world_size, redundancy)
    if world_size % redundancy:
        divisors = [str(r) for r in range(1, min(world_size, 1000) + 1) if world_size % r == 0]
        raise ValueError(
            f"block assignment 'duplicate': redundancy: expected a divisor of world_size {world_size}; "
            f"got {redundancy}; use one of {', '.join(divisors)}, or 'cyclic'"
        )
    _check_size("duplicate", world_size // redundancy, redundancy)
    starts = range(0, world_size, redundancy)
    return Assignment(tuple(tuple(range(start, start + redundancy)) for start in starts))


@register_assignment("cyclic")
def cyclic(world_size: int, redundancy: int) -> Assignment:
    """Give block b to the ranks b, b+1, ..., b+r-1 modulo K: K blocks, and each rank holds r.

    Source: cyclic repetition of Tandon et al., "Gradient Coding", ICML 2017, arXiv 1612.03301.

    Raises:
        ValueError: redundancy is not within 1..world_size, or there are too many blocks.
    """
    _check_redundancy(world_size, redundancy)
    _check_size("cyclic", world_size, redundancy)
    return Assignment(
        tuple(tuple(sorted((block + i) % world_size for i in range(redundancy))) for block in range(world_size))
    )


@register_assignment("matrix")
def matrix(rows: list[list[float | bool]]) -> Any:
    """Take the assignment as it is written; `assignment: [[...], ...]` is short for it.

    Args:
        rows: for each worker, 1 for each block that it computes, and otherwise 0.
    """
    return rows


def assign(name: str | AssignmentPart, world_size: int, redundancy: Redundancy) -> Assignment:
    """Return the assignment of that name.

    Raises:
        ValueError: no assignment has that name, or the assignment is impossible; the message says what to change.
    """
    part = assignments.get(name) if isinstance(name, str) else name
    if part is None:
        valid = (known.name for known in assignments if not known.parameters)
        raise ValueError(f"no block assignment is called {name!r}; {name_hint(name, valid)}")
    return _build_cached(part, world_size, num_holders(redundancy, world_size))


@lru_cache(maxsize=4)  # each rank of a simulation asks for the same one
def _build_cached(part: RegisteredPart | AssignmentPart, world_size: int, redundancy: int) -> Assignment:
    built: AssignmentPart = part.build() if isinstance(part, RegisteredPart) else part
    return built.build(world_size, redundancy)


def num_holders(redundancy: Redundancy, world_size: int) -> int:
    """Return a redundancy as a number.

    Example:
        >>> num_holders("all but one", 8), num_holders("all but one", 1), num_holders(3, 8)
        (7, 1, 3)
    """
    return max(1, world_size - 1) if redundancy == "all but one" else redundancy


def _check_redundancy(world_size: int, redundancy: int) -> None:
    if world_size < 1:
        raise ValueError(f"world_size: expected at least 1 rank; got {world_size}")
    if not 1 <= redundancy <= world_size:
        raise ValueError(f"redundancy: expected 1..{world_size} (world_size); got {redundancy}")


def _check_size(name: str, num_blocks: int, redundancy: int) -> None:
    if num_blocks > MAX_BLOCKS:
        raise ValueError(
            f"block assignment {name!r}: more than {MAX_BLOCKS} blocks; use fewer ranks, or a redundancy "
            "nearer to 1 or to world_size"
        )
    if num_blocks * redundancy > MAX_HOLDINGS:
        raise ValueError(
            f"block assignment {name!r}: {num_blocks} blocks on {redundancy} ranks each are too many: "
            f"expected a product of at most {MAX_HOLDINGS}; use a smaller redundancy or world_size"
        )
