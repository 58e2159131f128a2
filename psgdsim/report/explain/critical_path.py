"""The critical path of a run: the chain of events that determined the end time.

The search walks backwards from the end to the rank's previous event. After a message, the search continues at the
sender, at the time of sending. After a computation, the search continues at the computation's start on the CPU. Each
moment of the run thus belongs to one computation or one message; all other events have slack.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from psgdsim.core.trace import LATENCY_EVENT, TraceEvent
from psgdsim.report.explain.collectives import GroupCollective, RingStreams, WholeCollectives
from psgdsim.report.explain.segments import TICK, WORK_KINDS, DelaySpan, PathSegment, to_nanoseconds

UNRECORDED: Final = "waiting for processes that were lost with their timelines"
"""The name of the time before a message whose sender has left no events."""


class _TimedEvent(NamedTuple):
    """An event in whole nanoseconds."""

    start: int
    end: int
    event: TraceEvent


class _RankTimeline:
    """The events of one rank, sorted by end time, excluding events of zero duration.

    Attributes:
        ends: the events' end times, ascending [ns].
        first_start: the start of the first event [ns]; infinite if there are no events.
    """

    def __init__(self, events: Sequence[TraceEvent]) -> None:
        events = [event for event in events if event.kind != "delay"]  # messages already cover their time
        timed = (_TimedEvent(to_nanoseconds(event.start), to_nanoseconds(event.end), event) for event in events)
        self._slots = sorted((slot for slot in timed if slot.end - slot.start > TICK), key=lambda slot: slot.end)
        self.ends = [slot.end for slot in self._slots]
        self.first_start = to_nanoseconds(min(event.start for event in events)) if events else math.inf

    def last_events(self, time: int) -> list[_TimedEvent]:
        """Return the last event that ended by `time`, or several events in case of a tie."""
        stop = bisect_right(self.ends, time + TICK)
        start = stop
        while start and self.ends[start - 1] >= self.ends[stop - 1] - TICK:
            start -= 1
        return self._slots[start:stop]

    def receive_time(self, start: int, end: int) -> int:
        """Return the time [ns] spent in an interval receiving the messages that end in that interval."""
        slots = self._slots[bisect_right(self.ends, start) : bisect_right(self.ends, end)]
        total = sum(slot.end - max(slot.start, start) for slot in slots if slot.event.kind == "receive")
        return min(total, end - start)

    def compute_start(self, work: _TimedEvent) -> int:
        """Return when the CPU started a computation that may have been queued behind others."""
        for other in reversed(self._slots[: bisect_right(self.ends, work.end - TICK - 1)]):
            if other.end <= work.start:
                break
            if other.event.kind in WORK_KINDS and other.start <= work.start:
                return other.end
        return work.start

    def first_end_in(self, freeze: _TimedEvent) -> int:
        """Return when a freeze began to hold the rank up: a rank that waits for a message loses no time until then."""
        end = self.ends[bisect_left(self.ends, freeze.start - TICK)]
        return end if end < freeze.end - TICK else freeze.start


class CriticalPath:
    """Find the critical path of a run from the events of each rank.

    Ties between events that ended together are broken in turn, so that ranks with equal work share the blame.
    """

    def __init__(self, events: Mapping[int, Sequence[TraceEvent]]) -> None:
        self._ranks = defaultdict(
            lambda: _RankTimeline(()), {rank: _RankTimeline(rank_events) for rank, rank_events in events.items()}
        )
        self._send_starts: defaultdict[tuple[int, int, str], list[int]] = defaultdict(list)
        self._delays: dict[tuple[int, int, str, int], DelaySpan] = {}  # by sender, receiver, tag and start
        for rank, rank_events in events.items():
            for event in rank_events:
                if event.kind == "send":
                    self._send_starts[rank, event.peer, event.name].append(to_nanoseconds(event.start))
                elif event.kind == "delay":
                    span, tag = DelaySpan.with_tag(event)
                    self._delays[rank, event.peer, tag, span.start] = span
        for starts in self._send_starts.values():
            starts.sort()
        self._collectives = WholeCollectives(events)
        self._streams = RingStreams(events)
        self._blamed_time: defaultdict[tuple[bool, int], int] = defaultdict(int)

    def ending_at(self, rank: int, time: float) -> list[PathSegment]:
        """Return the critical path that ends at `rank` at `time` [s], in chronological order and without gaps."""
        return list(self._walk_back(rank, to_nanoseconds(time)))[::-1]

    def _walk_back(self, rank: int, time: int) -> Iterator[PathSegment]:
        while time > 0:
            latest = self._ranks[rank].last_events(time)
            if not latest or latest[-1].end < time - TICK:
                together = [other for other in self._ranks_by_end_time.get(time, ()) if other != rank]
                if together:  # ranks that wait for each other, but exchange no messages
                    rank = together[0]
                    continue
                before = latest[-1].end if latest else 0
                yield PathSegment(before, time, rank)
                time = before
                continue
            piece = self._least_blamed([self._event_segment(rank, slot) for slot in latest])
            for part in filter(None, (piece, piece.previous)):
                start = max(0, min(part.start, time - 1))
                self._blamed_time[part.is_message, part.rank] += time - start
                yield part._replace(start=start, end=time)
                time = start
            if self._ranks[piece.rank].first_start <= time + TICK:
                rank = piece.rank
            elif (waited := self._unrecorded_wait(rank, time)) is not None:
                yield waited
                time = waited.start

    def _unrecorded_wait(self, rank: int, time: int) -> PathSegment | None:
        """Return a rank's wait for a message sent at `time` by a killed process, whose events are lost."""
        latest = self._ranks[rank].last_events(time)
        before = latest[-1].end if latest else 0
        if before >= time - TICK:
            return None
        return PathSegment(before, time, rank, TraceEvent("pause", UNRECORDED, before / 1e9, time / 1e9, 0))

    def _least_blamed(self, pieces: Sequence[PathSegment]) -> PathSegment:
        return min(pieces, key=lambda piece: self._blamed_time[piece.is_message, piece.rank])

    def _event_segment(self, rank: int, slot: _TimedEvent) -> PathSegment:
        start, end, event = slot
        collective = self._collectives.find(rank, event)
        if event.kind == "send" and collective is not None:
            return self._collectives.with_ties(collective.sends[rank], event.name)
        if event.kind == "send":
            return self._blamed_message(PathSegment(start, end, rank, event, event.peer), slot)
        if event.kind == "receive" and collective is not None:
            return self._collective_segment(collective, rank, slot)
        if event.kind == "receive":
            return self._blamed_message(self._message_segment(rank, slot), slot)
        if event.kind in WORK_KINDS:
            start = self._ranks[rank].compute_start(slot)
        elif event.kind == "fault":
            start = self._ranks[rank].first_end_in(slot)
        return PathSegment(start, end, rank, event)

    def _collective_segment(self, collective: GroupCollective, rank: int, slot: _TimedEvent) -> PathSegment:
        """Return the segment that a collective's member waited for: the slowest send, then the hops."""
        sends = collective.sends.values() or [PathSegment(slot.start, slot.start, rank)]
        end = max(send.end for send in sends)
        slowest = self._least_blamed([send for send in sends if send.end >= end - TICK])
        if slowest.end >= slot.end - TICK:
            return self._collectives.with_ties(slowest, slot.event.name)
        hops = slot.event._replace(kind="pause", name=LATENCY_EVENT)
        has_escaped = bool(collective.delays) and collective.member_ends[slowest.rank] < slowest.end
        previous = self._collectives.with_ties(slowest, slot.event.name) if has_escaped else None
        return PathSegment(slowest.end, slot.end, slowest.rank, hops, delays=collective.delays, previous=previous)

    def _blamed_message(self, message: PathSegment, slot: _TimedEvent) -> PathSegment:
        """Return a single message or a tied one, with its random delays as a multicast and to its one receiver."""
        tag = slot.event.name
        message = self._least_blamed(self._streams.tied_with(message, tag))
        keys = {(message.rank, -1, tag, message.start), (message.rank, message.dst, tag, slot.start)}
        return message._replace(delays=sorted(self._delays[key] for key in keys if key in self._delays))

    def _message_segment(self, rank: int, slot: _TimedEvent) -> PathSegment:
        """Return a message's segment, starting at the send; for a multicast, at the send to the relay."""
        piece = PathSegment(slot.start, slot.end, slot.event.peer, slot.event, rank)
        for dst in (rank, -1):
            starts = self._send_starts.get((slot.event.peer, dst, slot.event.name), [])
            if place := bisect_right(starts, slot.start + TICK):
                sent = starts[place - 1]
                copying = self._ranks[rank].receive_time(sent, slot.end) if dst < 0 else 0
                return piece._replace(start=sent, copying=copying)
        return piece

    @cached_property
    def _ranks_by_end_time(self) -> Mapping[int, Sequence[int]]:
        """The ranks that finished an event, by time."""
        by_time: defaultdict[int, list[int]] = defaultdict(list)
        for rank, events in self._ranks.items():
            for time in events.ends:
                by_time[time].append(rank)
        return by_time
