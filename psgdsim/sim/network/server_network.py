"""The messages on `ServerLinks`, for the group clock, in a loop that needs no events of SimPy."""

from __future__ import annotations

import itertools
import math
from collections import deque

import numpy as np

from psgdsim.sim.network.link_stats import LinkOccupancy, LinkStats
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.network.server_links import ServerLinks, ServerRoutes
from psgdsim.sim.network.slow_start import SlowStart


class ServerNetwork:
    """The pushes to a server and its replies; a worker has at most one of each in flight.

    Among simultaneous events, arrivals come before entries, and pushes before replies.

    Attributes:
        now: the time up to which all events have been processed [s].
    """

    def __init__(self, links: ServerLinks) -> None:
        num_links = len(links.topology.links)
        self.now = 0.0
        self._occupancy = LinkOccupancy(num_links)
        self.link_stats = LinkStats(links, self._occupancy, num_links)
        self._overhead = links.model.message_overhead.nbytes
        self._slow_start = SlowStart.for_tcp(links.model.tcp_model, [link.bandwidth for link in links.topology.links])
        self._up = links.up
        self._down = links.down
        # (time of entering the links, worker, bits); the messages of a direction enter in order, so they need no heap.
        self._pushes: deque[tuple[float, int, float]] = deque()
        self._replies: deque[tuple[float, int, float]] = deque()

    def _send(self, worker: int, nbytes: int, *, is_push: bool) -> None:
        """Send a frame from a worker to the server, or back, without a slow start."""
        routes, waiting = (self._up, self._pushes) if is_push else (self._down, self._replies)
        nbits = 8.0 * (nbytes + self._overhead)
        waiting.append((self.now + routes.delay, worker, nbits))

    def _next_arrival(self, until: float) -> tuple[int, bool] | None:
        """Advance to the next arrival, and return its worker and whether it is a push; stop at `until` [s]."""
        while True:
            push_arrival = self._up.link.next_finish
            reply_arrival = self._down.link.next_finish
            push_entry = self._pushes[0][0] if self._pushes else math.inf
            reply_entry = self._replies[0][0] if self._replies else math.inf
            time = min(until, push_arrival, reply_arrival, push_entry, reply_entry)
            if time == math.inf:
                return None
            if time > self.link_stats.series.edge:
                self.link_stats.series.advance(time)
            self.now = time

            if time == until:
                return None
            if time == push_arrival:
                return self._finish(self._up), True
            if time == reply_arrival:
                return self._finish(self._down), False
            routes, waiting = (self._up, self._pushes) if time == push_entry else (self._down, self._replies)
            _, worker, nbits = waiting.popleft()
            self._occupancy.change(routes.paths[worker].route, 1, time)
            routes.link.enter(worker, nbits, time)

    def _finish(self, routes: ServerRoutes) -> int:
        worker = routes.link.finish()
        self._occupancy.change(routes.paths[worker].route, -1, self.now)
        return worker

    def carry_all(self, starts: Floats, nbytes: int, *, is_push: bool) -> Floats:
        """Carry a frame for each worker, sent at `starts`, and return the arrivals [s]."""
        arrivals = np.empty_like(starts)
        if self._slow_start is not None:
            paths = (self._up if is_push else self._down).paths
            starts = starts + self._slow_start.extra_delays(paths, np.full(len(paths), nbytes + self._overhead), starts)

        def deliver_until(time: float) -> None:
            while arrival := self._next_arrival(time):
                arrivals[arrival[0]] = self.now

        for start, worker in sorted(zip(starts.tolist(), itertools.count())):
            if start > self.now:
                deliver_until(start)
            self._send(worker, nbytes, is_push=is_push)
        deliver_until(math.inf)
        return arrivals
