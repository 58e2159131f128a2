"""The parts of a critical path, in the timeline's whole nanoseconds."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from psgdsim.core.delay_causes import split_delay_name
from psgdsim.core.trace import TraceEvent

TICK: Final = 1
"""Timeline times are rounded, so times this close count as equal [ns]."""

_MESSAGES: Final = frozenset({"send", "receive"})
WORK_KINDS: Final = frozenset({"compute", "encode"})


class DelaySpan(NamedTuple):
    """A part of a message's time [ns] that disturbances have added, with their name."""

    start: int
    end: int
    causes: str

    @staticmethod
    def with_tag(event: TraceEvent) -> tuple[DelaySpan, str]:
        """Return the span of a `delay` event, and the tag of the delayed messages."""
        tag, causes = split_delay_name(event.name)
        return DelaySpan(to_nanoseconds(event.start), to_nanoseconds(event.end), causes), tag


class PathSegment(NamedTuple):
    """A part of a critical path.

    Args:
        start: the start time [ns].
        end: the end time [ns].
        rank: the rank that computed, sent or idled.
        event: the event; None if the timeline has none for this interval.
        dst: the receiver of a message; -1 for a multicast or if this is not a message.
        copying: for a multicast, the time that the receiver spent meanwhile receiving this and other copies [ns].
        ties: for a whole collective, the sends that take about as long as this one, which is among them.
        has_roots: whether some members of that collective send much more than others, as in a tree.
        delays: the delays of a message, or of a whole collective in the rank's group, ascending.
        previous: the segment before this one, if no event ends where this one begins.
    """

    start: int
    end: int
    rank: int
    event: TraceEvent | None = None
    dst: int = -1
    copying: int = 0
    ties: Sequence[PathSegment] = ()
    has_roots: bool = False
    delays: Sequence[DelaySpan] = ()
    previous: PathSegment | None = None

    @property
    def is_message(self) -> bool:
        """Whether this piece is a message."""
        return self.event is not None and self.event.kind in _MESSAGES

    @property
    def is_work(self) -> bool:
        """Whether this piece is a computation."""
        return self.event is not None and self.event.kind in WORK_KINDS


def to_nanoseconds(time: float) -> int:
    """Convert a time [s] to the timeline's whole nanoseconds."""
    return round(time * 1e9)
