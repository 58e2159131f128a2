"""The critical path of a run: the chain of events that its end waited for.

The search walks backwards from the end to the rank's previous event. After a message, it continues at the sender, at
the time of sending. After a computation, it continues at the time when the CPU started it. Each moment of the run thus
belongs to one computation or one message; all other events have slack.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from psgdsim.core.trace import HOPS, Event

TICK: Final = 1
"""Timeline times are rounded, so times this close count as equal [ns]."""

UNRECORDED: Final = "waiting for processes that were lost with their timelines"
"""The name of the time before a message whose sender has left no events."""

_MESSAGES: Final = frozenset({"send", "receive"})
_WORK: Final = frozenset({"compute", "encode"})


class Piece(NamedTuple):
    """A part of a critical path.

    Args:
        start: the start time [ns].
        end: the end time [ns].
        rank: the rank that computed, sent or idled.
        event: the event; None if the timeline has none for this interval.
        dst: the receiver of a message; -1 for a multicast or if this is not a message.
        copying: for a multicast, how long its receiver was taking copies meanwhile, this one and others [ns].
    """

    start: int
    end: int
    rank: int
    event: Event | None = None
    dst: int = -1
    copying: int = 0

    @property
    def is_message(self) -> bool:
        """Whether this piece is a message."""
        return self.event is not None and self.event.kind in _MESSAGES


class _Slot(NamedTuple):
    """An event in whole nanoseconds."""

    start: int
    end: int
    event: Event


class _Rank:
    """The events of one rank, sorted by end time, without those of zero duration.

    Attributes:
        ends: the events' end times, ascending [ns].
        first: when its first event began [ns]; infinite if it has none.
    """

    def __init__(self, events: Sequence[Event]) -> None:
        timed = (_Slot(nanoseconds(event.start), nanoseconds(event.end), event) for event in events)
        self._slots = sorted((slot for slot in timed if slot.end - slot.start > TICK), key=lambda slot: slot.end)
        self.ends = [slot.end for slot in self._slots]
        self.first = nanoseconds(min(event.start for event in events)) if events else math.inf

    def last(self, time: int) -> list[_Slot]:
        """Return the last event that ended by `time`, or several if they ended together."""
        stop = bisect_right(self.ends, time + TICK)
        start = stop
        while start and self.ends[start - 1] >= self.ends[stop - 1] - TICK:
            start -= 1
        return self._slots[start:stop]

    def receiving(self, start: int, end: int) -> int:
        """Return the time [ns] spent in an interval receiving the messages that end within it."""
        slots = self._slots[bisect_right(self.ends, start) : bisect_right(self.ends, end)]
        total = sum(slot.end - max(slot.start, start) for slot in slots if slot.event.kind == "receive")
        return min(total, end - start)

    def begin(self, work: _Slot) -> int:
        """Return when the CPU started a computation that may have been queued behind others."""
        for other in reversed(self._slots[: bisect_right(self.ends, work.end - TICK - 1)]):
            if other.end <= work.start:
                break
            if other.event.kind in _WORK and other.start <= work.start:
                return other.end
        return work.start


class CriticalPath:
    """Find the critical path of a run from the events of each rank.

    Ties between events that ended together are broken in turn, so that ranks with equal work share the blame.
    """

    def __init__(self, events: Mapping[int, Sequence[Event]]) -> None:
        self._ranks = defaultdict(lambda: _Rank(()), {rank: _Rank(each) for rank, each in events.items()})
        self._sent: defaultdict[tuple[int, int, str], list[int]] = defaultdict(list)
        self._slowest: dict[tuple[str, int], list[Piece]] = {}  # the longest messages of each tag and start
        for rank, each in events.items():
            for event in each:
                if event.kind == "send":
                    self._add_send(rank, event)
        for starts in self._sent.values():
            starts.sort()
        self._blamed: defaultdict[tuple[bool, int], int] = defaultdict(int)

    def _add_send(self, rank: int, event: Event) -> None:
        piece = Piece(nanoseconds(event.start), nanoseconds(event.end), rank, event, event.peer)
        self._sent[rank, event.peer, event.name].append(piece.start)
        slowest = self._slowest.setdefault((event.name, piece.start), [])
        if slowest and piece.end > slowest[0].end + TICK:
            slowest.clear()
        if not slowest or piece.end >= slowest[0].end - TICK:
            slowest.append(piece)

    def until(self, rank: int, time: float) -> list[Piece]:
        """Return the critical path that ends at `rank` at `time` [s], in chronological order and without gaps."""
        return list(self._back(rank, nanoseconds(time)))[::-1]

    def _back(self, rank: int, time: int) -> Iterator[Piece]:
        while time > 0:
            found = self._ranks[rank].last(time)
            if not found or found[-1].end < time - TICK:
                together = [other for other in self._ended.get(time, ()) if other != rank]
                if together:  # ranks that wait for each other, but exchange no messages
                    rank = together[0]
                    continue
                before = found[-1].end if found else 0
                yield Piece(before, time, rank)
                time = before
                continue
            piece = self._least_blamed([self._piece(rank, slot) for slot in found])
            start = max(0, min(piece.start, time - 1))
            self._blamed[piece.is_message, piece.rank] += time - start
            yield piece._replace(start=start, end=time)
            time = start
            if self._ranks[piece.rank].first <= time + TICK:
                rank = piece.rank
            elif (waited := self._unrecorded(rank, time)) is not None:
                yield waited
                time = waited.start

    def _unrecorded(self, rank: int, time: int) -> Piece | None:
        """Return a rank's wait for a message sent at `time` by a killed process, whose events are lost."""
        found = self._ranks[rank].last(time)
        before = found[-1].end if found else 0
        if before >= time - TICK:
            return None
        return Piece(before, time, rank, Event("pause", UNRECORDED, before / 1e9, time / 1e9, 0))

    def _least_blamed(self, pieces: Sequence[Piece]) -> Piece:
        return min(pieces, key=lambda piece: self._blamed[piece.is_message, piece.rank])

    def _piece(self, rank: int, slot: _Slot) -> Piece:
        start, end, event = slot
        if event.kind == "send":
            return Piece(start, end, rank, event, event.peer)
        if event.kind == "receive" and event.peer < 0:
            return self._of_collective(rank, slot)
        if event.kind == "receive":
            return self._of_message(rank, slot)
        return Piece(self._ranks[rank].begin(slot), end, rank, event)

    def _of_collective(self, rank: int, slot: _Slot) -> Piece:
        """Return the segment that a collective's member waited for: the slowest send, then the hops."""
        sends = self._slowest.get((slot.event.name, slot.start))
        slowest = self._least_blamed(sends) if sends else Piece(slot.start, slot.start, rank)
        if slowest.end >= slot.end - TICK:
            return slowest
        return Piece(slowest.end, slot.end, slowest.rank, slot.event._replace(kind="pause", name=HOPS))

    def _of_message(self, rank: int, slot: _Slot) -> Piece:
        """Return a message's segment from its send time; for a multicast, from the send to the relay."""
        piece = Piece(slot.start, slot.end, slot.event.peer, slot.event, rank)
        for dst in (rank, -1):
            starts = self._sent.get((slot.event.peer, dst, slot.event.name), [])
            if place := bisect_right(starts, slot.start + TICK):
                sent = starts[place - 1]
                copying = self._ranks[rank].receiving(sent, slot.end) if dst < 0 else 0
                return piece._replace(start=sent, copying=copying)
        return piece

    @cached_property
    def _ended(self) -> Mapping[int, Sequence[int]]:
        """The ranks that finished an event, by time."""
        found: defaultdict[int, list[int]] = defaultdict(list)
        for rank, events in self._ranks.items():
            for time in events.ends:
                found[time].append(rank)
        return found


def nanoseconds(time: float) -> int:
    """Convert a time [s] to the timeline's whole nanoseconds."""
    return round(time * 1e9)
