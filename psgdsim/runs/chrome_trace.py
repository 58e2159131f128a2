"""The timeline of a run in Chrome's trace format, which Perfetto and chrome://tracing open."""

from __future__ import annotations

import json
import math
import re
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from heapq import heappop, heappush
from operator import itemgetter
from typing import Any, Final

import msgspec

from psgdsim.core.delay_causes import split_delay_name
from psgdsim.core.timeline_budget import TIMELINE_EVENTS
from psgdsim.core.trace import LONG_RUN_STEPS, RankReport, TraceEvent

_FIRST_TRACK_IDS: Final = {
    "compute": 0,
    "encode": 0,
    "pause": 0,
    "send": 100,
    "receive": 200,
    "fault": 300,
    "change": 400,
    "delay": 500,
}
EVENT_KINDS: Final = tuple(_FIRST_TRACK_IDS)
_TRACKS_PER_BLOCK: Final = 100
"""The number of tracks of one kind with consecutive ids; each further block starts 1000 ids later."""

_EVENTS_PER_CHUNK: Final = 1024
"""The number of events that are converted to text at once."""

_NUM_SAMPLES: Final = 1000
"""The number of values of a counter in a long run."""

_COUNTERS: Final = {"loss": ("training", "loss"), "bytes": ("bytes", "sent"), "staleness": ("staleness", "steps")}
"""The name and unit of the Perfetto counter for each column of a step's row."""


_TraceSlice = tuple[int, int, int, TraceEvent]
"""An event's start, end and track; whole nanoseconds are Perfetto's resolution, so rounding causes no overlap."""


def chrome_trace(
    reports: Sequence[RankReport],
    network: Sequence[TraceEvent] = (),
    world_size: int | None = None,
    timeline_end: float | None = None,
) -> dict[str, Any]:
    """Return a run's trace: one process per rank, with tracks for compute, send, receive and faults, and counters.

    Messages that overlap in time get separate tracks, so that none hides another. Times are whole nanoseconds. Events
    of one kind share a name without step numbers, and arrows link each send to its receive.

    Args:
        reports: one per rank.
        network: the network's events, shown as a separate process after the ranks.
        world_size: the number of workers, if servers come after them.
        timeline_end: as in `Outcome`; the counters of such a timeline have a budget, too.

    Returns:
        A JSON-able object in the trace event format; times in microseconds.
    """
    rows: list[dict[str, Any]] = []
    arrows = _FlowArrows(reports)
    stride = 1
    if timeline_end is not None:
        num_rows = sum(len(report.rows) for report in reports if report.events)
        stride += num_rows * len(_COUNTERS) // TIMELINE_EVENTS
    for report in reports:
        if timeline_end is not None and report.dropped_events and not report.events:
            continue
        is_server = world_size is not None and report.rank >= world_size
        name = f"rank {report.rank}"
        if is_server:
            name += " (server)"
        if report.host:
            name += f" on {report.host}"
        rows += _process_events(report.rank, name, report.events, arrows)
        rows += _counter_events(report, stride) if report.events else ()
    if network:
        rows += _process_events(max(len(reports), world_size or 0), "network", network, arrows)
    rows.sort(key=_sort_key)
    about = {"dropped_events": sum(report.dropped_events for report in reports)}
    if about["dropped_events"] and timeline_end is not None:
        about["complete_until_ns"] = round(timeline_end * 1e9)
    return {"displayTimeUnit": "ms", "otherData": about, "traceEvents": rows}


def json_chunks(trace: Mapping[str, Any]) -> Iterator[bytes]:
    """Yield the JSON text of a `chrome_trace` in chunks; a single string would double the memory use."""
    yield json.dumps({**trace, "traceEvents": []}).removesuffix("]}").encode()
    events = trace["traceEvents"]
    for start in range(0, len(events), _EVENTS_PER_CHUNK):
        separator = b"," if start > 0 else b""
        yield separator + _encode(events[start : start + _EVENTS_PER_CHUNK])[1:-1]
    yield b"]}"


def _encode(events: Sequence[Mapping[str, Any]]) -> bytes:
    """Return a JSON list in ASCII; msgspec is several times as fast, but escapes nothing and refuses numpy's floats."""
    with suppress(TypeError, UnicodeError):
        if (text := msgspec.json.encode(events)).isascii():
            return text
    return json.dumps(events, separators=(",", ":")).encode()


def _sort_key(row: Mapping[str, Any]) -> tuple[float, bool]:
    """Return a row's sort key: metadata first, then by time, with the start of an arrow before its end."""
    return row.get("ts", -1.0), "flow_in" in row


def _counter_events(report: RankReport, min_stride: int) -> Iterator[dict[str, Any]]:
    """Yield the counter events for a rank's loss, bytes and staleness; long runs are subsampled."""
    stride = len(report.rows) // _NUM_SAMPLES if len(report.rows) > LONG_RUN_STEPS else 1
    for step in report.rows[:: max(stride, min_stride)]:
        for column, (name, unit) in _COUNTERS.items():
            if (value := step.get(column)) is not None and math.isfinite(value):
                time = _to_microseconds(round(step["time"] * 1e9))
                yield {"ph": "C", "pid": report.rank, "tid": 0, "name": name, "ts": time, "args": {unit: value}}


class _FlowArrows:
    """The ids of the flow arrows, one per sent message; the arrows of a multicast share their start."""

    def __init__(self, reports: Sequence[RankReport]) -> None:
        self._begins: defaultdict[Any, deque[int]] = defaultdict(deque)  # by sender, receiver (-1: several) and tag
        self._ends: defaultdict[Any, deque[int]] = defaultdict(deque)
        sent = ((report.rank, event) for report in reports for event in report.events if event.kind == "send")
        for number, (rank, event) in enumerate(sent, 1):
            for numbers in (self._begins, self._ends):
                numbers[rank, event.peer, event.name].append(number)

    def flow_fields(self, rank: int, event: TraceEvent) -> dict[str, Any]:
        """Return the fields that attach the start or the end of a flow arrow to a slice."""
        if event.kind == "send":
            return {"bind_id": self._begins[rank, event.peer, event.name].popleft(), "flow_out": True}
        if event.kind != "receive":
            return {}
        if numbers := self._ends.get((event.peer, rank, event.name)):
            return {"bind_id": numbers.popleft(), "flow_in": True}
        group = self._ends.get((event.peer, -1, event.name))
        return {"bind_id": group[0], "flow_in": True} if group else {}


@lru_cache(4096)
def _common_name(kind: str, name: str) -> str:
    """Return the name that an event shares with those of other steps."""
    if kind == "delay":
        return split_delay_name(name)[1]
    return _strip_numbers(name) if kind in ("send", "receive") else name


def _strip_numbers(tag: str) -> str:
    """Return a message's tag without its step and part numbers."""
    return re.sub(r"[ .]*\d+", "", tag) or tag


def _process_events(
    pid: int, process: str, events: Iterable[TraceEvent], arrows: _FlowArrows
) -> Iterator[dict[str, Any]]:
    yield {"ph": "M", "pid": pid, "tid": 0, "name": "process_name", "args": {"name": process}}
    yield {"ph": "M", "pid": pid, "tid": 0, "name": "process_sort_index", "args": {"sort_index": pid}}
    named: set[int] = set()
    for start, end, track, event in _assign_tracks(events):
        if track not in named:
            named.add(track)
            name = next(kind for kind, first in _FIRST_TRACK_IDS.items() if first == _FIRST_TRACK_IDS[event.kind])
            yield {"ph": "M", "pid": pid, "tid": track, "name": "thread_name", "args": {"name": name}}
        yield {
            "ph": "X",
            "pid": pid,
            "tid": track,
            "cat": event.kind,
            "name": _common_name(event.kind, event.name),
            "ts": _to_microseconds(start),
            "dur": _to_microseconds(end - start),
            "args": _event_args(event),
            **arrows.flow_fields(pid, event),
        }


def _to_microseconds(nanoseconds: int) -> float:
    """Convert to microseconds such that converting back is exact, whether rounded or truncated (as in Perfetto)."""
    time = nanoseconds / 1000
    return time if int(time * 1000) == nanoseconds else math.nextafter(time, math.inf)


def _assign_tracks(events: Iterable[TraceEvent]) -> Iterator[_TraceSlice]:
    """Assign each event to the first track of the same kind that is free at the event's start."""
    timed = [(round(event.start * 1e9), round(event.end * 1e9), event) for event in events]
    rows = {first: _TrackAllocator() for first in _FIRST_TRACK_IDS.values()}
    for start, end, event in sorted(timed, key=itemgetter(0, 1)):
        first = _FIRST_TRACK_IDS[event.kind]
        block, place = divmod(rows[first].reserve(start, end), _TRACKS_PER_BLOCK)
        yield start, end, 1000 * block + first + place, event


class _TrackAllocator:
    """The tracks for one kind of event."""

    def __init__(self) -> None:
        self._free: list[int] = []
        self._taken: list[tuple[int, int]] = []  # (end time, track)

    def reserve(self, start: int, end: int) -> int:
        """Reserve and return the first track that is free at `start`, until `end`; starts must never decrease."""
        while self._taken and self._taken[0][0] <= start:
            heappush(self._free, heappop(self._taken)[1])
        row = heappop(self._free) if self._free else len(self._taken)
        heappush(self._taken, (end, row))
        return row


def _event_args(event: TraceEvent) -> dict[str, Any]:
    details: dict[str, Any] = {"step": event.step} if event.step else {}
    if event.nbytes:
        details["nbytes"] = event.nbytes
    if event.peer >= 0:
        details["peer"] = event.peer
    elif event.peer < -1:
        details["group"] = -1 - event.peer
    if event.kind in ("send", "receive", "delay"):
        details["tag"] = event.name
    return details
