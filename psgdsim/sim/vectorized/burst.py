"""Messages between one rank and all vectorized ranks, each sent at its own rank's time."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np

from psgdsim.base.per_rank import Parted
from psgdsim.base.types import Payload
from psgdsim.sim.clock import Clock, Signal
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.network.network import Network


class Burst:
    """One message from, or to, each of many ranks.

    `start` and `arrive` are called with the number of messages whenever some depart or arrive. `ends` holds each
    message's arrival time [s], and `over` fires when the last one has arrived.
    """

    def __init__(
        self,
        env: Clock,
        network: Network,
        payload: Payload,
        start: Callable[[int], None],
        arrive: Callable[[int], None],
    ) -> None:
        self._env = env
        self._network = network
        self._start = start
        self._arrive = arrive
        self.payload = payload
        self.over = Signal(env)

    def send(self, srcs: Sequence[int], dsts: Sequence[int], nbytes: int, times: Floats) -> None:
        """Send all messages from host to host, each at its time [s]."""
        first = float(times.min())
        if first < self._env.now:
            raise Parted("a message that should have set out before")
        self.ends = np.full(len(times), np.nan)
        self._left = len(times)
        if times.max() == first:
            self._env.at(first, self._sender(srcs, dsts, nbytes, list(range(len(times)))))
            return
        # Messages that leave at the same time enter the network together.
        moments, which = np.unique(times, return_inverse=True)
        for i, moment in enumerate(moments.tolist()):
            self._env.at(moment, self._sender(srcs, dsts, nbytes, np.flatnonzero(which == i).tolist()))

    def _sender(self, srcs: Sequence[int], dsts: Sequence[int], nbytes: int, places: list[int]) -> Callable[[], None]:
        def send() -> None:
            self._start(len(places))
            self._network.send_many(
                [srcs[i] for i in places],
                [dsts[i] for i in places],
                [nbytes] * len(places),
                lambda arrived: self._take([places[i] for i in arrived]),
            )

        return send

    def _take(self, places: list[int]) -> None:
        self.ends[places] = self._env.now
        self._left -= len(places)
        self._arrive(len(places))
        if not self._left:
            self.over.fire()
