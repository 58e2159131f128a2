"""Ranks that were not executed, modelled as shifted copies of executed ranks.

A group with equal distances between its members is one dimension of a device mesh. A copy has the group along the
same dimension that contains itself, and its peers at the same distance.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Hashable, Sequence
from typing import Final, NamedTuple

from psgdsim.scripts.record import POINT_TO_POINT, Call, Compute, Group, RankRecord, flattened

MAX_GUESSED: Final = 16
"""The most ranks that are executed at once because they look like the stages of a pipeline."""


def as_range(ranks: Sequence[int]) -> range | None:
    """Return ascending ranks with equal distances as a range; None for others."""
    stride = ranks[1] - ranks[0] if len(ranks) > 1 else 1
    found = range(ranks[0], ranks[0] + stride * len(ranks), stride) if stride > 0 else None
    return found if found is not None and tuple(found) == tuple(ranks) else None


def place_along(dimension: range, rank: int) -> int:
    """Return the coordinate of a rank in the dimension of a mesh that a group lies along.

    Example:
        >>> [place_along(range(0, 6, 2), rank) for rank in range(8)]
        [0, 0, 1, 1, 2, 2, 0, 0]
    """
    return rank // dimension.step % len(dimension)


def members(group: Group, original: int, rank: int) -> Sequence[int]:
    """Shift a group of the executed rank `original` to its copy `rank`; return a range where possible."""
    own = as_range(group.ranks)
    if own is None or rank == original:
        return own or group.ranks
    return _through(own, rank)


def _through(dimension: range, rank: int) -> range:
    """Return the group along a dimension that contains a rank."""
    first = rank - place_along(dimension, rank) * dimension.step
    return range(first, first + dimension.step * len(dimension), dimension.step)


def peer_place(call: Call, own: RankRecord, ranks: Sequence[int], rank: int) -> int:
    """Return the index of a call's root or peer in `ranks`, the group of `rank`, which copies `record`."""
    if call.op not in POINT_TO_POINT:
        return call.peer
    shift = ranks.index(rank) - own.groups[call.group].ranks.index(own.rank)
    return (call.peer + shift) % len(ranks)


def calls_of(own: RankRecord) -> list[Call]:
    """Return the calls in the different steps of a rank."""
    return [entry for pattern in own.patterns for entry in flattened(pattern) if isinstance(entry, Call)]


def peers_of(own: RankRecord) -> set[int]:
    """Return the ranks that a rank sends to or receives from, outside collectives."""
    return {own.groups[call.group].ranks[call.peer] for call in calls_of(own) if call.op in POINT_TO_POINT}


def is_copy(other: RankRecord, own: RankRecord) -> bool:
    """Return whether `other` has made the calls of a shifted copy of `record`, in the steps both have ended."""
    made, expected = _traffic(other, other.rank), _traffic(own, other.rank)
    pairs = {(first.pattern, second.pattern) for first, second in zip(other.steps, own.steps, strict=False)}
    return all(made[first] == expected[second] for first, second in pairs)


def _traffic(own: RankRecord, rank: int) -> list[list[Hashable]]:
    """Return the calls in each pattern of an executed rank, as its copy `rank` would make them."""
    groups = [members(group, own.rank, rank) for group in own.groups]

    def described(call: Call) -> Hashable:
        ranks = groups[call.group]
        peer = rank in ranks and peer_place(call, own, ranks, rank)
        return call.op, ranks, call.nbytes, call.parts, call.tag, peer

    return [[described(each) for each in flattened(entries) if isinstance(each, Call)] for entries in own.patterns]


# --- which ranks stand for the others -----------------------------------------------------------------------------


class Originals(NamedTuple):
    """The values of `Record.ranks` and `Record.copies`."""

    ranks: list[RankRecord]
    copies: list[int]


def ranks_to_execute(executed: Sequence[RankRecord], world_size: int) -> set[int]:
    """Return the ranks that must be executed next, before all others can be taken for copies."""
    known = {own.rank for own in executed}
    distinct = _reached(executed, with_copies=False)
    if _fit(distinct, executed, world_size) is not None:
        return _peers(distinct) - known
    stages = _reached(executed, with_copies=True)
    if missing := _peers(stages) - known:
        return (missing | _likely_stages(stages[0])) - known
    return set() if _fit(stages, executed, world_size) is not None else set(range(world_size)) - known


def originals(executed: Sequence[RankRecord], world_size: int) -> Originals:
    """Return the executed ranks that represent all ranks, once `ranks_to_execute` is empty."""
    for with_copies in (False, True):
        if found := _fit(_reached(executed, with_copies=with_copies), executed, world_size):
            return found
    return Originals(list(executed), list(range(world_size)))


def unequal_work(executed: Sequence[RankRecord], found: Originals) -> list[str]:
    """Return a warning for each executed rank that sends as its original does, but computes more or less."""
    warnings = []
    for own in executed:
        original = found.ranks[found.copies[own.rank]]
        num_steps = min(len(own.steps), len(original.steps))
        if not math.isclose(_flops(own, num_steps), _flops(original, num_steps), rel_tol=0.01):
            warnings.append(f"rank {own.rank} has other FLOPs than rank {original.rank}, but is timed as its copy")
    return warnings


def _flops(own: RankRecord, num_steps: int) -> int:
    flops = [sum(each.flops for each in flattened(entries) if isinstance(each, Compute)) for entries in own.patterns]
    return sum(flops[step.pattern] for step in own.steps[:num_steps])


def _peers(records: Sequence[RankRecord]) -> set[int]:
    return {peer for own in records for peer in peers_of(own)}


def _reached(executed: Sequence[RankRecord], *, with_copies: bool) -> list[RankRecord]:
    """Return the first rank, its peers, their peers and so on, as far as they are executed.

    Without copies, a ring ends after one rank. A pipeline needs them, because its inner stages send alike.
    """
    by_rank = {own.rank: own for own in executed}
    found = [by_rank.pop(0)]
    for own in found:  # grows meanwhile
        for peer in map(by_rank.pop, sorted(peers_of(own) & by_rank.keys())):
            if with_copies or not any(is_copy(peer, each) for each in found):
                found.append(peer)
    return sorted(found, key=lambda own: own.rank)


def _likely_stages(first: RankRecord) -> set[int]:
    """Guess the pipeline stages from the distance to rank 0's nearest peer; finding them one by one is slow."""
    groups = [first.groups[call.group] for call in calls_of(first) if call.op in POINT_TO_POINT]
    distance = min(peers_of(first) - {0}, default=1)
    line = {rank for group in groups for rank in group.ranks if rank % distance == 0}
    return line if len(line) <= MAX_GUESSED else set()


def _fit(stages: list[RankRecord], executed: Sequence[RankRecord], world_size: int) -> Originals | None:
    """Map all ranks to `stages`; None unless the stages lie along one dimension and explain all executed ranks."""
    dimension = as_range([own.rank for own in stages])
    if dimension is None or world_size % (len(dimension) * dimension.step):
        return None
    indices = [place_along(dimension, rank) for rank in range(world_size)]
    is_explained = all(is_copy(own, stages[indices[own.rank]]) for own in executed)
    return Originals(stages, indices) if is_explained and _are_groups_whole(stages, indices) else None


def _are_groups_whole(stages: Sequence[RankRecord], indices: Sequence[int]) -> bool:
    """Return whether each group that a copy would use is also used by all its members."""
    used = [{as_range(own.groups[i].ranks) for i in {call.group for call in calls_of(own)}} for own in stages]
    users = Counter[range]()
    for rank, index in enumerate(indices):
        if None in used[index]:
            return False
        users.update({_through(dimension, rank) for dimension in used[index] if dimension is not None})
    return all(num == len(group) for group, num in users.items())
