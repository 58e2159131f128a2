"""Ranks that were not executed, modelled as shifted copies of executed ranks.

A group with equally spaced members is one dimension of a device mesh. A copy has the group along the
same dimension that contains the copy's rank, and has peers at the same distance.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Final, NamedTuple

from psgdsim.scripts.record import POINT_TO_POINT, Call, Compute, RankRecord, RecordedGroup, flatten_entries

MAX_GUESSED_STAGES: Final = 16
"""The maximum number of ranks executed at once as presumed pipeline stages."""


def as_range(ranks: Sequence[int]) -> range | None:
    """Return ascending ranks with equal distances as a range; None for others."""
    stride = ranks[1] - ranks[0] if len(ranks) > 1 else 1
    span = range(ranks[0], ranks[0] + stride * len(ranks), stride) if stride > 0 else None
    return span if span is not None and tuple(span) == tuple(ranks) else None


def mesh_coordinate(dimension: range, rank: int) -> int:
    """Return the coordinate of a rank in the dimension of a mesh that a group lies along.

    Example:
        >>> [mesh_coordinate(range(0, 6, 2), rank) for rank in range(8)]
        [0, 0, 1, 1, 2, 2, 0, 0]
    """
    return rank // dimension.step % len(dimension)


def shifted_members(group: RecordedGroup, original: int, rank: int) -> Sequence[int]:
    """Shift a group of the executed rank `original` to the copy `rank`; return a range where possible."""
    dimension = as_range(group.ranks)
    if dimension is None or rank == original:
        return dimension or group.ranks
    return _group_containing(dimension, rank)


def _group_containing(dimension: range, rank: int) -> range:
    """Return the group along a dimension that contains a rank."""
    first = rank - mesh_coordinate(dimension, rank) * dimension.step
    return range(first, first + dimension.step * len(dimension), dimension.step)


def peer_index(call: Call, record: RankRecord, ranks: Sequence[int], rank: int) -> int:
    """Return the index of a call's root or peer in `ranks`, the group of `rank`, which copies `record`."""
    if call.op not in POINT_TO_POINT:
        return call.peer
    shift = ranks.index(rank) - record.groups[call.group].ranks.index(record.rank)
    return (call.peer + shift) % len(ranks)


def recorded_calls(record: RankRecord) -> list[Call]:
    """Return the calls in the different steps of a rank."""
    return [entry for pattern in record.patterns for entry in flatten_entries(pattern) if isinstance(entry, Call)]


def p2p_peers(record: RankRecord) -> set[int]:
    """Return the ranks that a rank sends to or receives from, outside collectives."""
    return {record.groups[call.group].ranks[call.peer] for call in recorded_calls(record) if call.op in POINT_TO_POINT}


def is_copy(other: RankRecord, record: RankRecord) -> bool:
    """Return whether `other` has made the calls of a shifted copy of `record`, in the steps both have ended."""
    actual, expected = _call_signatures(other, other.rank), _call_signatures(record, other.rank)
    pairs = {(first.pattern, second.pattern) for first, second in zip(other.steps, record.steps, strict=False)}
    return all(actual[first] == expected[second] for first, second in pairs)


def _call_signatures(record: RankRecord, rank: int) -> list[list[Hashable]]:
    """Return the calls in each pattern of an executed rank, shifted to the copy `rank`."""
    groups = [shifted_members(group, record.rank, rank) for group in record.groups]

    def signature(call: Call) -> Hashable:
        ranks = groups[call.group]
        peer = rank in ranks and peer_index(call, record, ranks, rank)
        return call.op, ranks, call.nbytes, call.parts, call.tag, peer

    return [
        [signature(entry) for entry in flatten_entries(entries) if isinstance(entry, Call)]
        for entries in record.patterns
    ]


# --- which ranks stand for the others -----------------------------------------------------------------------------


class RepresentativeRanks(NamedTuple):
    """The values of `Record.ranks` and `Record.copies`."""

    ranks: list[RankRecord]
    copies: list[int]


def ranks_to_execute(executed: Sequence[RankRecord], world_size: int) -> set[int]:
    """Return the ranks that must be executed next, before all others can be taken for copies."""
    known = {record.rank for record in executed}
    distinct = _reachable_ranks(executed, with_copies=False)
    if _assign_copies(distinct, executed, world_size) is not None:
        return _all_p2p_peers(distinct) - known
    stages = _reachable_ranks(executed, with_copies=True)
    if missing := _all_p2p_peers(stages) - known:
        return (missing | _likely_stages(stages[0])) - known
    return set() if _assign_copies(stages, executed, world_size) is not None else set(range(world_size)) - known


def find_representatives(executed: Sequence[RankRecord], world_size: int) -> RepresentativeRanks:
    """Return the executed ranks that represent all ranks, once `ranks_to_execute` is empty."""
    for with_copies in (False, True):
        if chosen := _assign_copies(_reachable_ranks(executed, with_copies=with_copies), executed, world_size):
            return chosen
    return RepresentativeRanks(list(executed), list(range(world_size)))


def unequal_work_warnings(executed: Sequence[RankRecord], chosen: RepresentativeRanks) -> list[str]:
    """Return a warning for each executed rank that sends like the original rank, but computes more or less."""
    warnings = []
    for record in executed:
        original = chosen.ranks[chosen.copies[record.rank]]
        num_steps = min(len(record.steps), len(original.steps))
        if not math.isclose(_total_flops(record, num_steps), _total_flops(original, num_steps), rel_tol=0.01):
            warnings.append(f"rank {record.rank} has other FLOPs than rank {original.rank}, but is timed as its copy")
    return warnings


def _total_flops(record: RankRecord, num_steps: int) -> int:
    flops = [
        sum(entry.flops for entry in flatten_entries(entries) if isinstance(entry, Compute))
        for entries in record.patterns
    ]
    return sum(flops[step.pattern] for step in record.steps[:num_steps])


def _all_p2p_peers(records: Sequence[RankRecord]) -> set[int]:
    return {peer for record in records for peer in p2p_peers(record)}


def _reachable_ranks(executed: Sequence[RankRecord], *, with_copies: bool) -> list[RankRecord]:
    """Return the first rank and all executed ranks reachable from there through executed peers.

    Without copies, a ring ends after one rank. A pipeline needs the copies, because the inner stages send alike.
    """
    by_rank = {record.rank: record for record in executed}
    reached = [by_rank.pop(0)]
    for record in reached:  # grows meanwhile
        for peer in map(by_rank.pop, sorted(p2p_peers(record) & by_rank.keys())):
            if with_copies or not any(is_copy(peer, other) for other in reached):
                reached.append(peer)
    return sorted(reached, key=lambda record: record.rank)


def _likely_stages(first: RankRecord) -> set[int]:
    """Guess the pipeline stages from the distance to rank 0's nearest peer; stepwise discovery is slow."""
    groups = [first.groups[call.group] for call in recorded_calls(first) if call.op in POINT_TO_POINT]
    distance = min(p2p_peers(first) - {0}, default=1)
    line = {rank for group in groups for rank in group.ranks if rank % distance == 0}
    return line if len(line) <= MAX_GUESSED_STAGES else set()


def _assign_copies(
    stages: list[RankRecord], executed: Sequence[RankRecord], world_size: int
) -> RepresentativeRanks | None:
    """Map all ranks to `stages`; None unless the stages lie along one dimension and explain all executed ranks."""
    dimension = as_range([record.rank for record in stages])
    if dimension is None or world_size % (len(dimension) * dimension.step):
        return None
    indices = [mesh_coordinate(dimension, rank) for rank in range(world_size)]
    is_explained = all(is_copy(record, stages[indices[record.rank]]) for record in executed)
    return RepresentativeRanks(stages, indices) if is_explained and _are_groups_complete(stages, indices) else None


def _are_groups_complete(stages: Sequence[RankRecord], indices: Sequence[int]) -> bool:
    """Return whether each group that a copy would use is also used by all its members."""
    used = [
        {as_range(record.groups[i].ranks) for i in {call.group for call in recorded_calls(record)}} for record in stages
    ]
    users = Counter[range]()
    for rank, index in enumerate(indices):
        if None in used[index]:
            return False
        users.update({_group_containing(dimension, rank) for dimension in used[index] if dimension is not None})
    return all(num == len(group) for group, num in users.items())
