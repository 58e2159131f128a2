"""The collectives that a timeline shows as one send and one receive of each member; see `TraceEvent`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from psgdsim.core.trace import LATENCY_EVENT, TraceEvent
from psgdsim.report.explain.segments import TICK, DelaySpan, PathSegment, to_nanoseconds

TIED_DURATION: Final = 0.01
"""A collective's sends whose durations are within this fraction of the awaited one's share the blame."""

ROOT_RATIO: Final = 1.5
"""A member that sends this multiple of another's bytes is a root."""


@dataclass
class GroupCollective:
    """One group's collective.

    Attributes:
        delays: the time that disturbances have added, ascending.
        hops_start: when the sends of a delayed collective give way to the latency of its hops [ns]; 0 if unknown.
        end: when the last member ends [ns].
        member_ends: when each rank ends [ns].
        sends: the send of each rank.
    """

    delays: Sequence[DelaySpan]
    hops_start: int
    end: int = 0
    member_ends: dict[int, int] = field(default_factory=dict)
    sends: dict[int, PathSegment] = field(default_factory=dict)


class WholeCollectives:
    """The whole collectives among the events of each rank."""

    def __init__(self, events: Mapping[int, Sequence[TraceEvent]]) -> None:
        by_kind = defaultdict[str, list[tuple[int, TraceEvent]]](list)
        for rank, rank_events in events.items():
            for event in rank_events:
                by_kind[event.kind].append((rank, event))
        self._delays = defaultdict[tuple[str, int, int], list[DelaySpan]](list)  # by tag, step and group
        self._groups = defaultdict[tuple[str, int], dict[int, GroupCollective]](dict)  # by tag and start, then group
        self._of_member: dict[tuple[str, int, int], GroupCollective] = {}  # by tag, start and rank

        for _, event in by_kind["delay"]:
            span, tag = DelaySpan.with_tag(event)
            self._delays[tag, event.step, event.peer].append(span)
        for rank, event in by_kind["receive"]:
            if event.peer < 0:
                self._add_member(rank, event)
        for rank, event in by_kind["send"]:
            self._add_send(rank, event)

    def _add_member(self, rank: int, receive: TraceEvent) -> None:
        key = receive.name, to_nanoseconds(receive.start)
        groups = self._groups[key]
        if receive.peer not in groups:
            spans = sorted(self._delays.get((receive.name, receive.step, receive.peer), ()))
            spans = [span for span in spans if span.end > to_nanoseconds(receive.start) + TICK]
            hops_start = next((span.start for span in spans if span.causes == LATENCY_EVENT), 0)
            groups[receive.peer] = GroupCollective([span for span in spans if span.causes != LATENCY_EVENT], hops_start)
        collective = self._of_member[(*key, rank)] = groups[receive.peer]
        collective.member_ends[rank] = to_nanoseconds(receive.end)
        collective.end = max(collective.end, collective.member_ends[rank])

    def _add_send(self, rank: int, event: TraceEvent) -> None:
        if (collective := self.find(rank, event)) is None:
            return
        end = to_nanoseconds(event.end)
        if collective.delays and end >= collective.member_ends[rank] - TICK:
            # A member that escapes a delay has no quicker link for that.
            end = min(collective.hops_start or collective.end, collective.end)
        start = to_nanoseconds(event.start)
        collective.sends[rank] = PathSegment(start, end, rank, event, event.peer, delays=collective.delays)

    def find(self, rank: int, event: TraceEvent) -> GroupCollective | None:
        """Return the collective of a rank's send or receive; None for a single message."""
        return self._of_member.get((event.name, to_nanoseconds(event.start), rank))

    def with_ties(self, send: PathSegment, tag: str) -> PathSegment:
        """Return a member's send with its `ties`, from all groups that have begun together."""
        delayed = sum(delay.end - delay.start for delay in send.delays if send.start < delay.end <= send.end + TICK)
        margin = TIED_DURATION * max(0, send.end - send.start - delayed)
        others = [other for group in self._groups[tag, send.start].values() for other in group.sends.values()]
        sizes = [other.event.nbytes for other in others if other.event]
        ties = [other for other in others if abs(other.end - send.end) <= margin]
        return send._replace(ties=ties, has_roots=max(sizes, default=0) > ROOT_RATIO * min(sizes, default=0))


class RingStreams:
    """The chunked rings in which each member sends one long message, and all then wait for the latency of the hops."""

    def __init__(self, events: Mapping[int, Sequence[TraceEvent]]) -> None:
        pauses = ((rank, event) for rank, each in events.items() for event in each if event.kind == "pause")
        self._ends = {(rank, to_nanoseconds(pause.start)) for rank, pause in pauses if pause.name == LATENCY_EVENT}
        self._sends = defaultdict[tuple[str, int], list[PathSegment]](list)  # by tag and start
        for rank in sorted({rank for rank, _ in self._ends}):
            for event in events[rank]:
                if event.kind == "send":
                    send = PathSegment(to_nanoseconds(event.start), to_nanoseconds(event.end), rank, event, event.peer)
                    self._sends[event.name, send.start].append(send)

    def tied_with(self, message: PathSegment, tag: str) -> list[PathSegment]:
        """Return the streams that take about as long as a ring's slowest; any other message has only itself."""
        if (message.rank, message.end) not in self._ends:
            return [message]
        earliest = message.end - TIED_DURATION * (message.end - message.start)
        streams = (send for send in self._sends[tag, message.start] if (send.rank, message.end) in self._ends)
        return [send for send in streams if send.end >= earliest] or [message]
