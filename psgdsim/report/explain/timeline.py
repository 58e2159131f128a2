"""Read the timeline in a run folder, and mark the critical path."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.io.file_list import DamagedFile, read_list, rewriting
from psgdsim.core.delay_causes import FREEZE
from psgdsim.core.trace import Outcome, TraceEvent
from psgdsim.report.trace_file import read_trace, store_trace
from psgdsim.runs.chrome_trace import EVENT_KINDS
from psgdsim.runs.results.timeline import TRACE_FILE

_MARKS_PID: Final = 1_000_000
"""The process id of the marks on the timeline, larger than any rank."""

_NAME_EVENT: Final = {"ph": "M", "pid": _MARKS_PID, "tid": 0, "name": "process_name", "args": {"name": "critical path"}}
_SORT_EVENT: Final = {"ph": "M", "pid": _MARKS_PID, "tid": 0, "name": "process_sort_index", "args": {"sort_index": -1}}
_MARKS_PREFIX: Final = f", {json.dumps(_NAME_EVENT)}".encode()
_END: Final = b"]}"


class _TraceEventArgs(msgspec.Struct):
    step: int = 0
    nbytes: int = 0
    peer: int = -1
    group: int = 0
    tag: str = ""


class _TraceEventRow(msgspec.Struct):
    pid: int
    name: str
    ph: str
    args: _TraceEventArgs = msgspec.field(default_factory=_TraceEventArgs)
    cat: str = ""
    ts: float = 0.0
    dur: float = 0.0

    def __post_init__(self) -> None:
        if self.cat not in EVENT_KINDS and (self.cat or (self.ph == "X" and self.pid != _MARKS_PID)):
            raise ValueError(f"expected `cat` to be one of {', '.join(EVENT_KINDS)}; got {self.cat!r}")


class _TraceDocument(msgspec.Struct):
    traceEvents: list[_TraceEventRow]  # noqa: N815 - the format's name
    otherData: dict[str, int]  # noqa: N815 - likewise


class StoredTimeline(NamedTuple):
    """Each rank's possible parts of a critical path, and the other faults and changes; also see `RunTrace`."""

    events: dict[int, list[TraceEvent]]
    is_cut: bool
    complete_until: float | None
    disturbances: list[tuple[int, TraceEvent]]


def read_timeline(folder: Path) -> StoredTimeline:
    """Return the timeline of a run.

    Raises:
        PsgdsimError: the timeline is missing or damaged.
    """
    try:
        timeline = msgspec.json.decode(read_trace(folder), type=_TraceDocument)
    except OSError as error:
        raise PsgdsimError(f"{folder / TRACE_FILE}: cannot be read: {error.strerror}") from None
    except (msgspec.MsgspecError, UnicodeError) as error:
        raise DamagedFile(folder / TRACE_FILE, f"not a timeline of psgdsim: {error}") from None
    rows = (row for row in timeline.traceEvents if row.cat)
    events = ((row.pid, _trace_event(row)) for row in rows)
    end = timeline.otherData.get("complete_until_ns")
    is_cut = timeline.otherData.get("dropped_events", 0) > 0
    return _make_timeline(events, None if end is None else end / 1e9, is_cut=is_cut)


def simulated_timeline(outcome: Outcome) -> StoredTimeline:
    """Return the timeline that a simulation would store."""
    events = [(report.rank, event) for report in outcome.reports for event in report.events]
    events += [(-1, event) for event in outcome.network_events]
    is_cut = any(report.dropped_events for report in outcome.reports)
    return _make_timeline(events, outcome.timeline_end, is_cut=is_cut)


def _trace_event(row: _TraceEventRow) -> TraceEvent:
    args, start = row.args, row.ts / 1e6
    peer = args.peer if args.peer >= 0 else -1 - args.group
    return TraceEvent(row.cat, args.tag or row.name, start, start + row.dur / 1e6, args.step, peer, args.nbytes)


def _make_timeline(events: Iterable[tuple[int, TraceEvent]], end: float | None, *, is_cut: bool) -> StoredTimeline:
    """Separate the disturbances; a freeze stays with its rank, since nothing else fills that time."""
    timeline = StoredTimeline({}, is_cut, end, [])
    for rank, event in events:
        if event.kind in ("fault", "change") and event.name != FREEZE:
            timeline.disturbances.append((rank, event))
        else:
            timeline.events.setdefault(rank, []).append(event)
    return timeline


def mark_critical_path(folder: Path, spans: Iterable[tuple[int, int, str]]) -> None:
    """Write bottlenecks (start [ns], end [ns], name) above the ranks on a run's timeline, replacing earlier marks.

    Raises:
        OSError: the file cannot be written.
    """
    store_trace(folder)
    rows: Sequence[Mapping[str, object]] = [
        _SORT_EVENT,
        *(
            {"ph": "X", "pid": _MARKS_PID, "tid": 0, "name": name, "ts": start / 1000, "dur": (end - start) / 1000}
            for start, end, name in spans
        ),
    ]
    text = (folder / TRACE_FILE).read_bytes().partition(_MARKS_PREFIX)[0].removesuffix(_END)
    marks = b"".join(f", {json.dumps(row)}".encode() for row in rows)
    # A list of only this file would call it damaged after a resume that keeps no list.
    with rewriting(folder / TRACE_FILE) if read_list(folder) else nullcontext(folder / TRACE_FILE) as path:
        write_atomically(path, lambda file: file.write(text + _MARKS_PREFIX + marks + _END))
