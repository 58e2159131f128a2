"""The entries of a rank while they are written: a lane for the script itself, and one for each callback.

A callback may run in another thread, at any time. Its lane has its place where it was attached, so the order of the
entries does not depend on the machine's timing.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

from psgdsim.scripts.record import Call, Callback, Compute, Entry, Follow, Mark, Pattern, Wait


@dataclass(eq=False)
class Started:
    """A call or a callback, the index of the line that it belongs to, and its number once it is reported."""

    body: Call | Lane
    line: int
    is_awaited: bool = False
    number: int | None = None


@dataclass(eq=False)
class Marked:
    """A point in a stream, and its number once it is reported."""

    stream: int
    number: int | None = None


class _Waited(NamedTuple):
    awaited: Started | Marked
    stream: int
    blocked: float


class _Computed(NamedTuple):
    compute: Compute
    seconds: float


_Item = Started | Marked | _Waited | _Computed


class Lane:
    """One sequence of entries. The attributes are those of the `Compute` that is still open."""

    def __init__(self) -> None:
        self.items: list[_Item] = []
        self.flops = 0
        self.product_nbytes = 0
        self.other_nbytes = 0
        self.launches = 0
        self.restart_clocks()

    def restart_clocks(self) -> None:
        """Restart the CPU and idle timers, discarding the time measured so far."""
        self._cpu_since = time.thread_time()
        self._idle_since = time.perf_counter() - self._cpu_since

    def close_compute(self) -> None:
        """End the open `Compute`; without any operation, its time goes to the next."""
        if not (self.other_nbytes or self.product_nbytes or self.launches):
            return
        now = time.thread_time()
        compute = Compute(self.flops, self.product_nbytes, self.other_nbytes, self.launches)
        self.items.append(_Computed(compute, max(0.0, now - self._cpu_since)))
        self.flops = self.product_nbytes = self.other_nbytes = self.launches = 0
        self._cpu_since = now

    def add(self, item: _Item) -> None:
        """Append an entry after all that was computed so far."""
        self.close_compute()
        self.items.append(item)

    def wait(self, awaited: Started | Marked, stream: int) -> None:
        """Append a finished wait; its duration is the thread's idle time since the previous wait."""
        idle = time.perf_counter() - time.thread_time()
        self.add(_Waited(awaited, stream, max(0.0, idle - self._idle_since)))
        self._idle_since = idle


@dataclass
class Part:
    """Entries in the form of the record; see `Step` for the other attributes."""

    pattern: Pattern = ()
    seconds: list[float] = field(default_factory=list)
    blocked: Counter[int] = field(default_factory=Counter)


class Lanes:
    """All lanes of a process."""

    def __init__(self) -> None:
        self.main = Lane()
        self._of_callback: dict[int, Lane] = {}  # by thread
        self._num_started = 0
        self._num_marked = 0

    @property
    def current(self) -> Lane:
        """The lane of the code that is running."""
        return self._of_callback.get(threading.get_ident(), self.main) if self._of_callback else self.main

    @contextmanager
    def within(self, lane: Lane) -> Iterator[None]:
        """Record this thread's operations in a callback's lane for the duration of a block."""
        thread = threading.get_ident()
        outer = self._of_callback.get(thread)
        interrupted = outer or (self.main if threading.current_thread() is threading.main_thread() else None)
        if interrupted is not None:
            interrupted.close_compute()
        self._of_callback[thread] = lane
        lane.restart_clocks()
        try:
            yield
        finally:
            lane.close_compute()
            if outer is None:
                del self._of_callback[thread]
            else:
                self._of_callback[thread] = outer
            if interrupted is not None:
                interrupted.restart_clocks()

    def position(self) -> int:
        """Close the open computation, and return the number of entries in the main lane."""
        self.main.close_compute()
        return len(self.main.items)

    def take(self, num: int) -> Part:
        """Remove the first `num` entries of the main lane, and return them."""
        items = self.main.items[:num]
        del self.main.items[:num]
        part = Part()
        part.pattern = self._pattern(items, part)
        for item in items:
            if isinstance(item, _Waited) and isinstance(item.awaited, Started):
                part.blocked[item.awaited.line] += item.blocked  # type: ignore[assignment]
        return part

    def _pattern(self, items: list[_Item], part: Part) -> Pattern:
        return tuple(entry for item in items if (entry := self._entry(item, part)) is not None)

    def _entry(self, item: _Item, part: Part) -> Entry | None:
        if isinstance(item, _Computed):
            part.seconds.append(round(item.seconds, 7))
            return item.compute
        if isinstance(item, Marked):
            item.number = self._num_marked
            self._num_marked += 1
            return Mark(item.stream)
        if isinstance(item, Started):
            item.number = self._num_started
            self._num_started += 1
            return item.body if isinstance(item.body, Call) else Callback(self._pattern(item.body.items, part))
        awaited = item.awaited
        if awaited.number is None:  # a callback that ran late has met a later call
            return None
        if isinstance(awaited, Marked):
            return Follow(self._num_marked - awaited.number, item.stream)
        return Wait(self._num_started - awaited.number, item.stream)
