"""The matching of calls across ranks, and the choice of the calls that are timed.

The n-th collective of a group is the same on all its members, and so is the n-th message from one rank to another with
one tag. Ranks need not agree on where a step ends. A call is timed only if it lies within the timed steps of all its
ranks; otherwise one of them would wait for ever.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from psgdsim.scripts.record import POINT_TO_POINT, Call, Entry, Group, RankRecord, Record, flattened


class Channel(NamedTuple):
    """A sequence of calls: the collectives of a group, or the messages of one tag between two of its places."""

    group: Group
    src: int | None = None
    dst: int | None = None
    tag: int = 0


def channel_of(call: Call, own: RankRecord) -> Channel:
    """Return the channel of one of a rank's calls."""
    group = own.groups[call.group]
    if call.op not in POINT_TO_POINT:
        return Channel(group)
    place = group.ranks.index(own.rank)
    src, dst = (place, call.peer) if call.op == "send" else (call.peer, place)
    return Channel(group, src, dst, call.tag)


def count_calls(entries: Iterable[Entry], own: RankRecord) -> Counter[Channel]:
    """Return the number of calls on each channel among a rank's `entries`."""
    return Counter(channel_of(entry, own) for entry in flattened(entries) if isinstance(entry, Call))


def timed_calls(record: Record, num_steps: int) -> dict[Channel, range]:
    """Return for each channel the numbers of its calls that are timed in a run of the record's first steps."""
    before = [count_calls(own.setup, own) for own in record.ranks]
    until = [setup + _count_in_steps(own, num_steps) for setup, own in zip(before, record.ranks, strict=True)]
    found = {}
    for channel in {channel for counts in until for channel in counts}:
        ranks = channel.group.ranks
        ends = set(ranks) if channel.src is None or channel.dst is None else {ranks[channel.src], ranks[channel.dst]}
        indices = [index for index, own in enumerate(record.ranks) if own.rank in ends]
        found[channel] = range(max(before[i][channel] for i in indices), min(until[i][channel] for i in indices))
    return found


def _count_in_steps(own: RankRecord, num_steps: int) -> Counter[Channel]:
    total = Counter[Channel]()
    for pattern, num in Counter(step.pattern for step in own.steps[:num_steps]).items():
        total.update({channel: num * each for channel, each in count_calls(own.patterns[pattern], own).items()})
    return total
