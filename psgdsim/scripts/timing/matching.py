"""The matching of calls across ranks, and the choice of the calls that are timed.

The n-th collective of a group is the same on all members, and so is the n-th message from one rank to another with
one tag. Ranks need not agree on where a step ends. A call is timed only if it lies within the timed steps of all
participating ranks; otherwise a rank would wait for ever.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from psgdsim.scripts.record import POINT_TO_POINT, Call, Entry, RankRecord, RecordedGroup, ScriptRecord, flatten_entries


class CallChannel(NamedTuple):
    """A sequence of calls: the collectives of a group, or the messages of one tag between two group members."""

    group: RecordedGroup
    src: int | None = None
    dst: int | None = None
    tag: int = 0


def call_channel(call: Call, rank_record: RankRecord) -> CallChannel:
    """Return the channel of one of a rank's calls."""
    group = rank_record.groups[call.group]
    if call.op not in POINT_TO_POINT:
        return CallChannel(group)
    place = group.ranks.index(rank_record.rank)
    src, dst = (place, call.peer) if call.op == "send" else (call.peer, place)
    return CallChannel(group, src, dst, call.tag)


def count_calls(entries: Iterable[Entry], rank_record: RankRecord) -> Counter[CallChannel]:
    """Return the number of calls on each channel among a rank's `entries`."""
    return Counter(call_channel(entry, rank_record) for entry in flatten_entries(entries) if isinstance(entry, Call))


def timed_calls(record: ScriptRecord, num_steps: int) -> dict[CallChannel, range]:
    """Return, by channel, the numbers of the calls that are timed in a run of the record's first steps."""
    before = [count_calls(rank_record.setup, rank_record) for rank_record in record.ranks]
    until = [
        setup + _count_in_steps(rank_record, num_steps) for setup, rank_record in zip(before, record.ranks, strict=True)
    ]
    timed = {}
    for channel in {channel for counts in until for channel in counts}:
        ranks = channel.group.ranks
        ends = set(ranks) if channel.src is None or channel.dst is None else {ranks[channel.src], ranks[channel.dst]}
        indices = [index for index, rank_record in enumerate(record.ranks) if rank_record.rank in ends]
        timed[channel] = range(max(before[i][channel] for i in indices), min(until[i][channel] for i in indices))
    return timed


def _count_in_steps(rank_record: RankRecord, num_steps: int) -> Counter[CallChannel]:
    total = Counter[CallChannel]()
    for pattern, num in Counter(step.pattern for step in rank_record.steps[:num_steps]).items():
        total.update(
            {channel: num * count for channel, count in count_calls(rank_record.patterns[pattern], rank_record).items()}
        )
    return total
