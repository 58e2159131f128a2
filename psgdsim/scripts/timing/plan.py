"""The order in which a device runs a rank's entries: a main sequence of computations, and jobs beside it.

The script's CPU runs ahead of a GPU. A collective on another stream therefore starts as soon as that stream's events
allow, which can be before computations that the script has issued earlier. That is how FSDP gathers the next layer.
The computations of all streams share the device, so they stay in the main sequence.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from psgdsim.scripts.record import MAIN, Call, Callback, Compute, Entry, Follow, Mark, RankRecord, Wait, flattened
from psgdsim.scripts.timing.backends import Backend
from psgdsim.scripts.timing.matching import Channel, channel_of, count_calls


class Busy(NamedTuple):
    """Compute for a multiple of the usual step's time."""

    share: float


class Join(NamedTuple):
    """Wait for a job; the time counts for a line of the script."""

    job: int
    line: int


class Transfer(NamedTuple):
    """A call, with its number on its channel."""

    call: Call
    number: int


class Start(NamedTuple):
    """Start a job once the jobs `after` have ended; its body is a call, or a callback's instructions."""

    job: int
    after: frozenset[int]
    body: Transfer | Sequence[Instruction]


Instruction = Busy | Join | Start


class _Point(NamedTuple):
    """A stream's progress: its position in the main sequence, and the jobs that it waits for."""

    position: int = 0
    jobs: frozenset[int] = frozenset()

    def merged(self, other: _Point) -> _Point:
        return _Point(max(self.position, other.position), self.jobs | other.jobs)


class _Job(NamedTuple):
    """Where a job starts, and the line of the script that it belongs to."""

    position: int
    line: int


class Planner:
    """Turns the steps of one rank into instructions, one step after the other.

    Args:
        own: the rank's record.
        backend: the library whose streams and queues apply.
        timed: the result of `timed_calls`.
    """

    def __init__(self, own: RankRecord, backend: Backend, timed: Mapping[Channel, range]) -> None:
        self._own = own
        self._backend = backend
        self._timed = timed
        self._counts = count_calls(own.setup, own)
        # A call that is not timed, as those of the set-up are, has None.
        self._jobs: list[_Job | None] = [None for each in flattened(own.setup) if isinstance(each, Call | Callback)]
        self._marks = [_Point() for each in own.setup if isinstance(each, Mark)]
        self._streams: dict[int, _Point] = defaultdict(_Point)
        self._queues: dict[Channel, deque[int]] = defaultdict(lambda: deque(maxlen=backend.num_at_once))
        self._first = 0  # the position at which the current step begins
        self._line: list[Instruction] = []
        self._starts: dict[int, list[Start]] = defaultdict(list)  # by position
        self._shares: Iterator[float] = iter(())

    def plan(self, pattern: Sequence[Entry], shares: Sequence[float]) -> list[Instruction]:
        """Return the instructions of the next step, given its entries and the share of each `Compute`."""
        self._shares = iter(shares)
        for entry in pattern:
            self._add(entry)
        ordered: list[Instruction] = []
        for position, instruction in enumerate(self._line, self._first):
            ordered += self._starts.pop(position, ())
            _append(ordered, instruction)
        ordered += self._starts.pop(self._position, ())
        self._first = self._position
        self._line = []
        return ordered

    @property
    def _position(self) -> int:
        return self._first + len(self._line)

    def _stream(self, stream: int) -> int:
        return stream if self._backend.has_streams else MAIN

    def _point(self, stream: int) -> _Point:
        return _Point(self._position) if self._stream(stream) == MAIN else self._streams[stream]

    # --- the script itself ------------------------------------------------------------------------------------

    def _add(self, entry: Entry) -> None:
        match entry:
            case Compute():
                self._line.append(Busy(next(self._shares)))
            case Call():
                self._start_call(entry)
            case Callback():
                self._starts[self._position].append(self._callback(entry, self._position))
            case Wait(back, stream):
                self._follow(stream, self._end_of(len(self._jobs) - back))
            case Mark(stream):
                self._marks.append(self._point(stream))
            case Follow(back, stream) if back <= len(self._marks):
                self._follow(stream, self._marks[-back])

    def _end_of(self, number: int) -> _Point:
        job = self._jobs[number] if number >= 0 else None
        return _Point() if job is None else _Point(job.position, frozenset({number}))

    def _follow(self, stream: int, point: _Point) -> None:
        if self._stream(stream) == MAIN:
            self._line += self._joins(point)
        else:
            self._streams[stream] = self._streams[stream].merged(point)

    def _joins(self, point: _Point) -> list[Join]:
        return [Join(number, job.line) for number in sorted(point.jobs) if (job := self._jobs[number]) is not None]

    def _start_call(self, call: Call) -> None:
        point = self._point(call.stream)
        start = self._transfer(call, point.merged(_Point(self._first)))
        if start is None:
            return
        position = self._end_of(start.job).position
        self._starts[position].append(start)
        if self._stream(call.stream) != MAIN:  # a stream does one thing after the other
            self._streams[call.stream] = _Point(position, frozenset({start.job}))

    def _transfer(self, call: Call, point: _Point) -> Start | None:
        """Number a call, and return its start after a point and after the calls before it; None if it is not timed."""
        channel = channel_of(call, self._own)
        number = self._counts[channel]
        self._counts[channel] += 1
        if number not in self._timed[channel] or len(channel.group.ranks) == 1:
            self._jobs.append(None)
            return None
        queue = self._queues[channel]
        if len(queue) == queue.maxlen:
            point = point.merged(self._end_of(queue[0]))
        queue.append(len(self._jobs))
        self._jobs.append(_Job(point.position, call.line))
        return Start(queue[-1], point.jobs, Transfer(call, number - self._timed[channel].start))

    # --- callbacks --------------------------------------------------------------------------------------------

    def _callback(self, callback: Callback, position: int) -> Start:
        number = len(self._jobs)
        self._jobs.append(None)
        body: list[Instruction] = []
        for entry in callback.entries:
            for instruction in self._in_callback(entry, position):
                _append(body, instruction)
        lines = [each.line for each in body if isinstance(each, Join)]
        self._jobs[number] = _Job(position, lines[-1] if lines else 0)
        return Start(number, frozenset(), body)

    def _in_callback(self, entry: Entry, position: int) -> Sequence[Instruction]:
        match entry:
            case Compute():
                return [Busy(next(self._shares))]
            case Call():
                start = self._transfer(entry, _Point(position))
                return [] if start is None else [start]
            case Callback():
                return [self._callback(entry, position)]
            case Wait(back):
                return self._joins(self._end_of(len(self._jobs) - back))
        return []


def _append(instructions: list[Instruction], new: Instruction) -> None:
    """Add an instruction; consecutive computations become one."""
    last = instructions[-1] if instructions else None
    if isinstance(new, Busy) and isinstance(last, Busy):
        instructions[-1] = Busy(last.share + new.share)
    else:
        instructions.append(new)
