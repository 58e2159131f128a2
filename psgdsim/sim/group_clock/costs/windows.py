"""TCP slow start for many connections at once; `network.slow_start` has the model."""

from __future__ import annotations

import numpy as np

from psgdsim.core.network_model import IDLE_TIMEOUT
from psgdsim.sim.network.max_min import Floats, Ints


class CongestionWindows:
    """The congestion windows of connections, initially `first` bits. The arrays are never changed in place.

    `first` is infinite for a connection without TCP. `cpu` is the part of each message's delay that is not latency
    [s]. Connections with the same number in `routes` keep each other from falling idle.

    Attributes:
        last_used: when the last message of each connection has arrived [s].
    """

    def __init__(self, first: Floats, cpu: float, routes: Ints | None = None) -> None:
        self._cpu = cpu
        self._routes = routes
        self._initial_window = first
        self._window: Floats = first
        self.last_used: Floats = np.full(first.shape, -np.inf)

    def extra_delay(self, starts: Floats, nbits: Floats, delay: Floats, bit_time: Floats) -> Floats:
        """Send one message on each connection, and return the time that each loses [s]; `bit_time` is in s/bit."""
        round_trip = 2 * (delay - self._cpu)
        window = np.where(
            starts - self._last_route_use() > IDLE_TIMEOUT + round_trip, self._initial_window, self._window
        )
        lost = np.zeros_like(window)
        left = nbits
        while (is_limited := (window < left) & (np.minimum(window, left) * bit_time < round_trip)).any():
            sent = np.where(is_limited, window, 0.0)
            lost += round_trip * is_limited - sent * bit_time
            left = left - sent
            window = window + sent
        self._window = window
        self.last_used = np.maximum(self.last_used, starts + delay + lost + nbits * bit_time)
        return lost

    def always_fit(self, nbits: Floats) -> bool:
        """Return whether messages fit even into the window of an idle connection, and so lose no time."""
        return bool(nbits.max() <= self._initial_window.min())

    def _last_route_use(self) -> Floats:
        if self._routes is None:
            return self.last_used
        latest = np.full(len(self._routes), -np.inf)
        np.maximum.at(latest, self._routes, self.last_used.ravel())
        return latest[self._routes].reshape(self.last_used.shape)

    def extra_delay_on(self, indices: Ints, starts: Floats, nbits: Floats, delay: Floats, bit_time: Floats) -> Floats:
        """Like `extra_delay`, for only the connections in `indices`."""
        subset = CongestionWindows(self._initial_window[indices], self._cpu)
        subset._window = self._window[indices]
        subset.last_used = self.last_used[indices]
        lost = subset.extra_delay(starts, nbits, delay, bit_time)
        self._window = self._window.copy()
        self._window[indices] = subset._window
        self.last_used = self.last_used.copy()
        self.last_used[indices] = subset.last_used
        return lost

    def warm_sample(self, rows: Ints, nbits: Floats, delay: Floats, bit_time: Floats) -> CongestionWindows:
        """Return new connections like those in `rows` of each ring, which have carried such messages until time 0."""
        sample = CongestionWindows(np.take_along_axis(self._initial_window, rows, axis=0), self._cpu)
        for _ in range(2):  # two messages open a window fully
            sample.extra_delay(np.zeros_like(delay), nbits, delay, bit_time)
        sample.last_used = np.zeros_like(delay)
        return sample

    def idle_copy(self) -> CongestionWindows:
        """Return the same connections after a long pause."""
        return CongestionWindows(self._initial_window, self._cpu, self._routes)
