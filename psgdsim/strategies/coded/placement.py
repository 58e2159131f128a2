"""The combinatorics of coded shuffles: which ranks store each block and which need each value.

Terms: a *job* is one model in training. A job's batch for one step is split into *blocks*, one per *slot*. A block's
gradient is a vector split into *values*, one per reduce *function*, and a value is split into r *segments*. A *group*
is a set of r+1 ranks, each of which lacks one value that all the others can compute.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from fractions import Fraction

MAX_BLOCKS = 20_000


@dataclass(frozen=True)
class PlacedBlock:
    """A block's job, slot in the job's batch, and holder ranks in ascending order."""

    job: int
    slot: int
    holders: tuple[int, ...]


@dataclass(frozen=True)
class MulticastGroup:
    """r+1 ranks that exchange coded packets.

    Attributes:
        members: the ranks, ascending.
        rounds: for each round, the value that each member lacks, as `(block, function)` in member order.
    """

    members: tuple[int, ...]
    rounds: tuple[tuple[tuple[int, int], ...], ...]

    def others(self, rank: int) -> tuple[int, ...]:
        """Return the members except `rank`, ascending. Entry t sends segment t of the value `rank` lacks."""
        return tuple(member for member in self.members if member != rank)


@dataclass(frozen=True)
class BlockPlacement:
    """The placement of blocks on ranks, and the resulting exchanges.

    Attributes:
        world_size: ranks, K.
        redundancy: ranks that store each block, r.
        num_jobs: models trained at once, J.
        num_slots: blocks of each job's batch.
        blocks: all blocks, ordered by job and slot.
        num_functions: K if only rank q needs value q; 1 if every rank needs the single value of each block.
        groups: the groups that exchange packets.
    """

    world_size: int
    redundancy: int
    num_jobs: int
    num_slots: int
    blocks: tuple[PlacedBlock, ...]
    num_functions: int
    groups: tuple[MulticastGroup, ...]

    def held_by(self, rank: int) -> tuple[int, ...]:
        """Return the blocks that a rank stores, ascending."""
        return tuple(i for i, block in enumerate(self.blocks) if rank in block.holders)

    def function_of(self, rank: int) -> int:
        """Return the function that a rank reduces."""
        return rank if self.num_functions > 1 else 0

    @property
    def num_demands(self) -> int:
        """The number of values needed per step: J K after combining, or K per block if every rank needs all."""
        return self.world_size * (self.num_jobs if self.num_functions > 1 else len(self.blocks))


def ccdc_placement(world_size: int, redundancy: int) -> BlockPlacement:
    """Place J = C(K, r+1) jobs as compressed coded distributed computing does.

    Job P lives on the r+1 ranks of P; block m of the job, for m in P, lives on all ranks of P but m. Every rank reduces
    its own shard of every job. In each (r+1)-subset S there are K-r rounds: one for the job S itself, and one per m
    outside S, in which k misses block m of the job (S - k) + m.
    Source: Li, Maddah-Ali, Avestimehr, "Compressed Coded Distributed Computing", ISIT 2018, arXiv 1805.01993.

    Args:
        world_size: ranks, K.
        redundancy: ranks per block, r, at most K; r = K stores everything everywhere and exchanges nothing.

    Raises:
        ValueError: r is out of range or there are too many blocks.
    """
    _check_num_blocks(world_size, redundancy, lambda: math.comb(world_size, redundancy + 1) * (redundancy + 1))
    if redundancy == world_size:
        return cdc_placement(world_size, redundancy)
    jobs = list(itertools.combinations(range(world_size), redundancy + 1))
    blocks = tuple(
        PlacedBlock(job, slot, tuple(rank for rank in members if rank != absent))
        for job, members in enumerate(jobs)
        for slot, absent in enumerate(members)
    )
    job_of = {members: job for job, members in enumerate(jobs)}
    index = {(block.job, block.slot): i for i, block in enumerate(blocks)}

    def value(members: tuple[int, ...], absent: int, function: int) -> tuple[int, int]:
        return index[job_of[members], members.index(absent)], function

    groups = []
    for members in jobs:
        rounds = [tuple(value(members, rank, rank) for rank in members)]
        for outside in sorted(set(range(world_size)) - set(members)):
            swapped = {rank: tuple(sorted(set(members) - {rank} | {outside})) for rank in members}
            rounds.append(tuple(value(swapped[rank], outside, rank) for rank in members))
        groups.append(MulticastGroup(members, tuple(rounds)))
    return BlockPlacement(world_size, redundancy, len(jobs), redundancy + 1, blocks, world_size, tuple(groups))


def cdc_placement(world_size: int, redundancy: int) -> BlockPlacement:
    """Place one job's C(K, r) blocks, one on each r-subset of the ranks; every rank wants every block.

    In each (r+1)-subset S rank k misses the block of S - k, which all the others of S store.
    Source: Li, Maddah-Ali, Yu, Avestimehr, "A Fundamental Tradeoff between Computation and Communication in
    Distributed Computing", IEEE T-IT 64(1), 2018, arXiv 1604.07086.

    Raises:
        ValueError: r is out of range or there are too many blocks.
    """
    _check_num_blocks(world_size, redundancy, lambda: math.comb(world_size, redundancy))
    subsets = list(itertools.combinations(range(world_size), redundancy))
    index = {members: i for i, members in enumerate(subsets)}
    blocks = tuple(PlacedBlock(0, slot, members) for slot, members in enumerate(subsets))
    groups = tuple(
        MulticastGroup(members, (tuple((index[tuple(m for m in members if m != rank)], 0) for rank in members),))
        for members in itertools.combinations(range(world_size), redundancy + 1)
    )
    return BlockPlacement(world_size, redundancy, 1, len(blocks), blocks, 1, groups)


def placement_from_holders(world_size: int, redundancy: int, holders: Sequence[tuple[int, ...]]) -> BlockPlacement:
    """Place one job's blocks on the given ranks, without groups."""
    blocks = tuple(PlacedBlock(0, slot, ranks) for slot, ranks in enumerate(holders))
    return BlockPlacement(world_size, redundancy, 1, len(blocks), blocks, 1, ())


def check_redundancy(world_size: int, redundancy: int) -> None:
    """Raise `ValueError` if r is out of range."""
    if not 1 <= redundancy <= world_size:
        raise ValueError(f"redundancy: expected 1 to world_size ({world_size}); got {redundancy}")


def _check_num_blocks(world_size: int, redundancy: int, num_blocks: Callable[[], int]) -> None:
    """Raise `ValueError` if r is out of range or the block count `num_blocks()` is too large."""
    check_redundancy(world_size, redundancy)
    if world_size > MAX_BLOCKS or num_blocks() > MAX_BLOCKS:
        raise ValueError(
            f"redundancy: {redundancy} on {world_size} ranks makes more than {MAX_BLOCKS} blocks; take fewer ranks, "
            "or a redundancy near 1 or near world_size"
        )


@dataclass(frozen=True)
class PartialSum:
    """A sum that one rank sends to another, over a subset of the sender's blocks of a job."""

    job: int
    blocks: tuple[int, ...]


def uncoded_sends(placement: BlockPlacement, src: int, dst: int) -> tuple[PartialSum, ...]:
    """Return the sums that `src` sends to `dst` when values are combined but not coded, as placed by `ccdc_placement`.

    A rank of the job misses one value and gets it from the next rank of the job; a rank outside needs the sum of all
    r+1, which two ranks of the job provide: the first sums its r blocks, and the second sends the remaining block.
    """
    if placement.num_functions == 1:
        return ()
    by_job: dict[int, list[int]] = {}
    for i, block in enumerate(placement.blocks):
        by_job.setdefault(block.job, []).append(i)
    sends = []
    for job, blocks in by_job.items():
        members = sorted({rank for i in blocks for rank in placement.blocks[i].holders})
        absent = dict(zip(members, blocks, strict=True))
        if dst in absent:
            if members[(members.index(dst) + 1) % len(members)] == src:
                sends.append(PartialSum(job, (absent[dst],)))
            continue
        first, second = (members[(dst + i) % len(members)] for i in range(2))
        if src == first:
            sends.append(PartialSum(job, tuple(i for i in blocks if i != absent[first])))
        elif src == second:
            sends.append(PartialSum(job, (absent[first],)))
    return tuple(sends)


def expected_load(code: str, world_size: int, redundancy: int) -> Fraction:
    """Return the theoretical shuffle load: bytes sent per byte of values needed, counting a multicast once.

    Args:
        code: `ccdc`, (1 - r/K)(r + 1)/r; `combine`, (2K - r - 1)/K; `cdc_all_gather`, (1 - r/K)/r; `ndc`,
            1/K; `linear`, 1/r.
        world_size: K.
        redundancy: r; K exchanges nothing, except with `linear`.
    """
    k, r = world_size, redundancy
    if code == "linear" and k > 1:
        return Fraction(1, r)
    if r == k:
        return Fraction(0)
    return {
        "ccdc": Fraction((k - r) * (r + 1), k * r),
        "combine": Fraction(2 * k - r - 1, k),
        "cdc_all_gather": Fraction(k - r, k * r),
        "ndc": Fraction(1, k),
    }[code]
