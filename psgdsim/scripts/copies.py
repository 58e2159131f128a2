"""Ranks that were not executed, as shifted copies of those that were.

A group with equal distances between its members is one dimension of a device mesh. A copy has the group along the
same dimension that contains itself, and its peers at the same distance.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence

from psgdsim.scripts.record import Call, Group, RankRecord, flattened

POINT_TO_POINT = ("send", "recv")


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
    """Return a group of the executed rank `original` as its copy `rank` has it; a range where possible."""
    own = as_range(group.ranks)
    if own is None or rank == original:
        return own or group.ranks
    first = rank - place_along(own, rank) * own.step
    return range(first, first + own.step * len(own), own.step)


def peer_place(call: Call, own: RankRecord, ranks: Sequence[int], rank: int) -> int:
    """Return the place of a call's root or other end among `ranks`, the group of a copy `rank` of `own`."""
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
    """Return whether an executed rank has made the calls that it would make as a copy of another."""
    return _traffic(other, other.rank) == _traffic(own, other.rank)


def _traffic(own: RankRecord, rank: int) -> list[list[Hashable]]:
    groups = [members(group, own.rank, rank) for group in own.groups]

    def described(call: Call) -> Hashable:
        ranks = groups[call.group]
        return call.op, ranks, call.nbytes, call.parts, rank in ranks and peer_place(call, own, ranks, rank)

    patterns = [[described(each) for each in flattened(entries) if isinstance(each, Call)] for entries in own.patterns]
    return [patterns[step.pattern] for step in own.steps]


def _stages(executed: Sequence[RankRecord]) -> list[RankRecord]:
    """Return the first rank and its peers, their peers and so on, as far as they are executed and are no copies."""
    by_rank = {own.rank: own for own in executed}
    stages = [by_rank[0]]
    for stage in stages:  # grows meanwhile
        for peer in sorted(peers_of(stage) & by_rank.keys()):
            if not any(peer == each.rank or is_copy(by_rank[peer], each) for each in stages):
                stages.append(by_rank[peer])
    return sorted(stages, key=lambda own: own.rank)


def _fit(executed: Sequence[RankRecord], world_size: int) -> list[int] | None:
    """Return each rank's index among the `_stages`, if those lie along one dimension and explain all executed ranks."""
    stages = _stages(executed)
    dimension = as_range([own.rank for own in stages])
    groups = [as_range(own.groups[call.group].ranks) for own in stages for call in calls_of(own)]
    if any(each is None or world_size % (len(each) * each.step) for each in (dimension, *groups)):
        return None
    assert dimension is not None
    indices = [place_along(dimension, rank) for rank in range(world_size)]
    return indices if all(is_copy(own, stages[indices[own.rank]]) for own in executed) else None


def ranks_to_execute(executed: Sequence[RankRecord], world_size: int) -> set[int]:
    """Return the ranks that must be executed next, before all others can be taken for copies."""
    known = {own.rank for own in executed}
    peers = {peer for stage in _stages(executed) for peer in peers_of(stage)} - known
    if peers or _fit(executed, world_size) is not None:
        return peers
    return set(range(world_size)) - known


def originals(executed: list[RankRecord], world_size: int) -> tuple[list[RankRecord], list[int]]:
    """Return `Record.ranks` and `Record.copies`, once there are no more `ranks_to_execute`."""
    indices = _fit(executed, world_size)
    return (executed, list(range(world_size))) if indices is None else (_stages(executed), indices)
