"""Messages that share one bottleneck link and therefore all progress at the same rate.

Virtual time is the number of bits that a permanently active message would have carried. Each message's virtual finish
time is known on entry, so a heap of finish times suffices for any number of messages. Source: processor sharing in
virtual time, as in Parekh and Gallager, IEEE/ACM Trans. Networking 1(3), 1993.
"""

from __future__ import annotations

import math
from collections.abc import Hashable
from heapq import heappop, heappush
from typing import Final, Generic, TypeVar

UNLIMITED_RATE: Final = 1e200
"""The rate of an unlimited message [bit/s]; finite because infinity would give NaN in time arithmetic."""

Key = TypeVar("Key", bound=Hashable)


class ProcessorSharing(Generic[Key]):
    """Messages with a common rate [bit/s]; the next one finishes at `next_finish` [s] if nothing changes."""

    def __init__(self) -> None:
        self.rate = 0.0
        self.next_finish = math.inf
        self._since = 0.0
        self._carried = 0.0  # the virtual time at `_since`
        self._ends: dict[Key, float] = {}  # the virtual finish time of each message
        self._heap: list[tuple[float, int, Key]] = []
        self._order = 0  # breaks ties in the heap, so that keys are never compared

    def enter(self, key: Key, nbits: float, now: float) -> None:
        """Add a message of `nbits` bits; the caller must then call `set_rate`."""
        if self._ends:
            self._advance_to(now)
        else:
            self._carried = 0.0
            self._since = now
        self._order += 1
        end = self._carried + nbits
        self._ends[key] = end
        heappush(self._heap, (end, self._order, key))

    def finish(self) -> Key:
        """Remove the message that finishes at `next_finish` and return its key; then call `set_rate`."""
        self._advance_to(self.next_finish)
        end, _, key = heappop(self._heap)
        self._carried = end  # exact, whereas `_advance_to` rounds
        del self._ends[key]
        return key

    def set_rate(self, rate: float, now: float) -> None:
        """Set the rate of all messages from `now` on [bit/s]."""
        self._advance_to(now)
        rate = min(rate, UNLIMITED_RATE)
        self.rate = rate
        heap = self._heap
        if not heap or rate == 0:
            self.next_finish = math.inf
            return
        self.next_finish = self._since + max(0.0, heap[0][0] - self._carried) / rate

    def _advance_to(self, now: float) -> None:
        """Advance the virtual time to `now` at the current rate."""
        seconds = now - self._since
        if seconds > 0:
            self._carried += self.rate * seconds
            self._since = now

    def bits_left(self, key: Key, now: float) -> float:
        """Return the remaining size of a message [bit]."""
        return max(0.0, self._ends[key] - self._carried - self.rate * (now - self._since))
