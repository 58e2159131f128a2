"""Read the timeline in a run folder, and mark the critical path on it."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.atomic import write_whole
from psgdsim.core.trace import Event

FILE: Final = "trace.json"

_PROCESS: Final = 1_000_000
"""The process id of the marks on the timeline, larger than any rank."""

_NAME: Final = {"ph": "M", "pid": _PROCESS, "tid": 0, "name": "process_name", "args": {"name": "critical path"}}
_PLACE: Final = {"ph": "M", "pid": _PROCESS, "tid": 0, "name": "process_sort_index", "args": {"sort_index": -1}}
_BEGIN: Final = f", {json.dumps(_NAME)}".encode()
_END: Final = b"]}"

_KINDS: Final = frozenset({"compute", "encode", "send", "receive", "pause"})


class _Details(msgspec.Struct):
    step: int = 0
    nbytes: int = 0
    peer: int = -1
    tag: str = ""


class _Row(msgspec.Struct):
    pid: int
    name: str
    args: _Details = msgspec.field(default_factory=_Details)
    cat: str = ""
    ts: float = 0.0
    dur: float = 0.0


class _Timeline(msgspec.Struct):
    traceEvents: list[_Row]  # noqa: N815 - the format's name
    otherData: dict[str, int]  # noqa: N815 - likewise


def read_timeline(folder: Path) -> tuple[dict[int, list[Event]], bool]:
    """Return each rank's events without the faults, and whether the trace was truncated.

    Raises:
        PsgdsimError: there is no timeline, or it is damaged.
    """
    try:
        timeline = msgspec.json.decode((folder / FILE).read_bytes(), type=_Timeline)
    except OSError as error:
        raise PsgdsimError(f"{folder / FILE}: cannot be read: {error.strerror}") from None
    except msgspec.MsgspecError as error:
        raise PsgdsimError(f"{folder / FILE}: not a timeline of psgdsim: {error}") from None
    found: dict[int, list[Event]] = {}
    for row in timeline.traceEvents:
        if row.cat in _KINDS:
            about, start = row.args, row.ts / 1e6
            event = Event(
                row.cat, about.tag or row.name, start, start + row.dur / 1e6, about.step, about.peer, about.nbytes
            )
            found.setdefault(row.pid, []).append(event)
    return found, timeline.otherData.get("dropped_events", 0) > 0


def mark(folder: Path, spans: Iterable[tuple[int, int, str]]) -> None:
    """Write bottlenecks (start [ns], end [ns], name) above the ranks on a run's timeline, replacing earlier marks.

    Raises:
        OSError: the file cannot be written.
    """
    rows: Sequence[Mapping[str, object]] = [
        _PLACE,
        *(
            {"ph": "X", "pid": _PROCESS, "tid": 0, "name": name, "ts": start / 1000, "dur": (end - start) / 1000}
            for start, end, name in spans
        ),
    ]
    text = (folder / FILE).read_bytes().partition(_BEGIN)[0].removesuffix(_END)
    marks = b"".join(f", {json.dumps(row)}".encode() for row in rows)
    write_whole(folder / FILE, lambda file: file.write(text + _BEGIN + marks + _END))
