"""Store and forward: each link carries one whole message at a time."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import simpy

from psgdsim.base.units import horizon
from psgdsim.sim.network.carriers import MessageCarrier
from psgdsim.sim.network.flow_table import Flow
from psgdsim.sim.network.max_min import Floats


class _MessageAtHop(NamedTuple):
    """A message, or one copy of a multicast, at one link of the route; `hop` indexes `message.path.hops`."""

    message: Flow
    hop: int


class _LinkQueue:
    """The FIFO queue of a link; the first message is being transmitted."""

    def __init__(self, carrier: StoreAndForward, link: int) -> None:
        self._carrier = carrier
        self._env = carrier.env
        self._occupancy = carrier.occupancy
        self._links = (link,)
        self._waiting: deque[_MessageAtHop] = deque()
        self._timer: simpy.Event | None = None
        self._bits_left = 0.0  # the bits of the first message that were left at `_since`
        self._since = 0.0
        self._bandwidth = carrier.bandwidth[link]
        self._carried = 0.0
        self._busy = 0.0

    def enqueue(self, copy: _MessageAtHop) -> None:
        """Append a message to the queue."""
        self._waiting.append(copy)
        self._occupancy.change(self._links, 1, self._env.now)
        if len(self._waiting) == 1:
            self._transmit_next()

    def _transmit_next(self) -> None:
        """Start transmitting the first message."""
        if self._waiting:
            self._bits_left = self._waiting[0].message.nbits
            self._since = self._env.now
            self._set_timer()

    def _set_timer(self) -> None:
        """Schedule the end of the current message; on a link that is down, only an empty message ends."""
        if self._bits_left == 0:
            seconds = 0.0
        elif self._bandwidth > 0:
            seconds = self._bits_left / self._bandwidth
        else:
            self._timer = None
            return
        self._timer = self._env.timeout(seconds)
        self._timer.callbacks.append(self._on_transmitted)

    def _on_transmitted(self, timer: simpy.Event) -> None:
        if timer is not self._timer:  # the bandwidth has changed since, or the message was dropped
            return
        self._timer = None
        self._count_carried(self._bits_left)
        copy = self._waiting.popleft()
        self._occupancy.change(self._links, -1, self._env.now)
        self._transmit_next()
        self._carrier.forward(copy)

    def _count_carried(self, nbits: float) -> None:
        """Count `nbits` of the current message as carried."""
        self._carried += nbits
        if nbits:
            self._busy += self._env.now - self._since
        self._bits_left -= nbits
        self._since = self._env.now

    def _bits_since_change(self, now: float) -> float:
        """Return the bits carried since the last change."""
        elapsed = now - self._since
        if not self._waiting or not elapsed:  # on an unlimited link, inf * 0 would be NaN
            return 0.0
        return min(self._bits_left, self._bandwidth * elapsed)

    def usage(self, now: float) -> tuple[float, float]:
        """Return the link's carried bits and busy time up to `now`."""
        done = self._bits_since_change(now)
        if not done:
            return self._carried, self._busy
        return self._carried + done, self._busy + (now - self._since)

    def set_bandwidth(self, bandwidth: float) -> None:
        """Change the bandwidth; a message that has finished up to rounding error completes now."""
        now = self._env.now
        is_through = self._bits_since_change(horizon(now)) == self._bits_left
        done = self._bits_left if is_through else self._bits_since_change(now)
        self._count_carried(done)
        self._bandwidth = bandwidth
        if self._waiting:
            self._set_timer()

    def drop(self, message: Flow) -> None:
        """Remove a message; if it was being transmitted, start the next message."""
        remaining = deque(copy for copy in self._waiting if copy.message is not message)
        num = len(self._waiting) - len(remaining)
        if not num:
            return
        is_first = self._waiting[0].message is message
        if is_first:
            self._count_carried(self._bits_since_change(self._env.now))
        self._waiting = remaining
        self._occupancy.change(self._links, -num, self._env.now)
        if is_first:
            self._timer = None
            self._transmit_next()


@dataclass(eq=False)
class StoreAndForward(MessageCarrier):
    """A carrier whose links transmit whole messages in FIFO order; each then takes the link's latency to propagate."""

    def __post_init__(self) -> None:
        self._queues = [_LinkQueue(self, link) for link in range(len(self.bandwidth))]
        self._num_unreached: dict[Flow, int] = {}  # destinations that each message has not reached yet

    def start(self, message: Flow) -> None:
        """Queue a message at the first link of each branch of the route."""
        self._num_unreached[message] = len([hop for hop in message.path.hops if not hop.next_hops])
        if not message.path.hops:  # it crosses no link, so no queue would deliver it
            self.env.call_after(message.delay, self._finish, message)
        for i, hop in enumerate(message.path.hops):
            if hop.is_first:
                self._queues[hop.link].enqueue(_MessageAtHop(message, i))

    def forward(self, copy: _MessageAtHop) -> None:
        """Propagate a message that has left a link to the next links."""
        hop = copy.message.path.hops[copy.hop]
        self.env.call_after(self.latency[hop.link], self._on_propagated, copy)

    def _on_propagated(self, copy: _MessageAtHop) -> None:
        message = copy.message
        if message.is_cancelled:
            return
        after = message.path.hops[copy.hop].next_hops
        for i in after:
            self._queues[message.path.hops[i].link].enqueue(_MessageAtHop(message, i))
        if not after:
            self._num_unreached[message] -= 1
            if not self._num_unreached[message]:
                self._finish(message)

    def _finish(self, message: Flow) -> None:
        self._num_unreached.pop(message, None)
        if not message.is_cancelled:
            self.on_arrival(message)

    def cancel(self, message: Flow) -> None:
        """Remove a message from all queues."""
        message.is_cancelled = True
        self._num_unreached.pop(message, None)
        for hop in message.path.hops:
            self._queues[hop.link].drop(message)

    def set_bandwidth(self, link: int, bandwidth: float) -> None:
        """Change a link's bandwidth, even in the middle of a message; 0 stalls the link."""
        self._queues[link].set_bandwidth(bandwidth)

    def usage(self, now: float) -> Floats:
        """As in `MessageCarrier`."""
        return np.array([queue.usage(now) for queue in self._queues]).reshape(-1, 2)
