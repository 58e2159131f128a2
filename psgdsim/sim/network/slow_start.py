"""TCP slow start: an idle connection restarts with a small window, which doubles every round trip."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from psgdsim.core.network_model import IDLE_TIMEOUT, TcpModel, ramp_up_window
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.network.paths import FlowPath, uncontended_rate


class SlowStart:
    """The congestion windows of connections, one per route; `first` is the window of an idle connection [bit]."""

    def __init__(self, first: float, bandwidth: Sequence[float]) -> None:
        self._initial_window = first
        self._bandwidth = bandwidth
        self._windows: dict[tuple[int, ...], tuple[float, float]] = {}  # by route: window, time of last use

    @classmethod
    def for_tcp(cls, tcp: TcpModel | None, bandwidth: Sequence[float]) -> SlowStart | None:
        """Return the slow-start state for a TCP model, or None if the model has no slow start."""
        if tcp is None or not tcp.slow_start:
            return None
        return cls(8.0 * tcp.first_window, bandwidth)

    def extra_delay(self, path: FlowPath, nbits: float, now: float) -> float:
        """Return the extra delay of a message due to slow start [s]."""
        rate = path.goodput * uncontended_rate(path, self._bandwidth)
        if not (rate and path.is_tcp):
            return 0.0
        round_trip = 2 * path.delay
        window, used = self._windows.get(path.route, (self._initial_window, now))
        if now - used > IDLE_TIMEOUT + round_trip:
            window = self._initial_window
        lost, window = ramp_up_window(nbits, rate, round_trip, window)
        arrival = now + path.delay + lost + nbits / rate
        self._windows[path.route] = window, max(used, arrival)
        return lost

    def extra_delays(self, paths: Sequence[FlowPath], nbytes: Ints, starts: Floats) -> Floats:
        """Apply `extra_delay` to one message on each of several connections, given the message sizes [byte]."""
        messages = zip(paths, nbytes.tolist(), starts.tolist(), strict=True)
        return np.array([self.extra_delay(path, 8.0 * size, start) for path, size, start in messages], np.float64)
