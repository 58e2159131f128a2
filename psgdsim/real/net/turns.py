"""Frames that leave one after the other, as a server's replies do with `network.replies: in_turn`.

A turn lasts as long as the frame needs the sender's link, at the scenario's rate. So a slow or distant receiver holds
up no other, and no turn waits for a round trip. On a faster network than the scenario's, the acknowledgement ends it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from psgdsim.real.net.connection import Connection, QueuedWrite, cancel_tasks

TIMER_RESOLUTION: Final = 1e-3
"""The shortest wait that the event loop can time [s]."""

POLLS_PER_WAIT: Final = 16
"""No event reports an acknowledgement, so a turn is checked this often while its age doubles."""


class SendTurns:
    """The queue of a rank's frames for other machines; `rate` is the payload that its link carries [byte/s]."""

    def __init__(self, rate: float) -> None:
        self._rate = rate
        self._queue = asyncio.Lock()
        self._writes: set[asyncio.Task[None]] = set()
        self._connection: Connection | None = None  # of the latest turn
        self._turn_end = 0.0  # by the loop's clock [s]

    def start_write(self, connection: Connection, nbytes: int, write: Callable[[], QueuedWrite]) -> QueuedWrite:
        """Call `write` for a frame on a connection once all earlier turns are over, even if its sender is cancelled."""

        async def write_in_turn(_: QueuedWrite) -> None:
            async with self._queue:  # tasks begin, and so come here, in the order in which they were made
                start = await self._wait_for_turn()
                self._connection = connection
                self._turn_end = start + nbytes / self._rate
                queued = write()
            await queued.wait()

        return QueuedWrite(write_in_turn, has_begun=True).kept_in(self._writes)

    async def _wait_for_turn(self) -> float:
        """Wait until the latest turn is over, and return when the next one counts as begun [s]."""
        clock = asyncio.get_running_loop().time
        since = clock()
        while self._connection is not None and not self._connection.is_delivered:
            left = self._turn_end - clock()
            if left < TIMER_RESOLUTION:
                return max(since, self._turn_end)  # so the timers' errors do not add up
            pause = max(TIMER_RESOLUTION, (clock() - since) / POLLS_PER_WAIT)
            await asyncio.sleep(min(pause, left))
        return clock()

    async def flush(self) -> None:
        """Wait until all frames have been handed to the operating system."""
        if self._writes:
            await asyncio.wait(self._writes)

    async def close(self) -> None:
        """Drop the frames that wait."""
        await cancel_tasks(*self._writes)
