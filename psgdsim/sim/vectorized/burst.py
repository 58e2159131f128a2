"""Messages between one rank and all vectorized ranks, with a separate send time per rank."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import numpy as np

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.types import Payload
from psgdsim.sim.clock import ImmediateEvent, VirtualClock
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.network.network import SimNetwork


class VectorizedBurst:
    """One message from, or to, each of many ranks.

    `start` and `arrive` are called with the number of messages whenever messages depart or arrive. `ends` holds each
    message's arrival time [s], and `done` fires when the last message has arrived.
    """

    def __init__(
        self,
        env: VirtualClock,
        network: SimNetwork,
        payload: Payload,
        start: Callable[[int], None],
        arrive: Callable[[int], None],
    ) -> None:
        self._env = env
        self._network = network
        self._on_departure = start
        self._on_arrival = arrive
        self.payload = payload
        self.done = ImmediateEvent(env)

    def send(self, srcs: Sequence[int], dsts: Sequence[int], nbytes: int, times: Floats) -> None:
        """Send all messages from host to host; `times` has each message's send time [s]."""
        first = float(times.min())
        if first < self._env.now:
            raise EngineNotApplicable("a message that should have set out before")
        self.ends = np.full(len(times), np.nan)
        self._num_pending = len(times)
        send = partial(self._send_together, srcs, dsts, nbytes)
        if times.max() == first:
            self._env.call_at(first, partial(send, list(range(len(times)))))
            return
        # Messages that leave at the same time enter the network together.
        moments, inverse = np.unique(times, return_inverse=True)
        for i, moment in enumerate(moments.tolist()):
            self._env.call_at(moment, partial(send, np.flatnonzero(inverse == i).tolist()))

    def _send_together(self, srcs: Sequence[int], dsts: Sequence[int], nbytes: int, indices: list[int]) -> None:
        """Send the messages at `indices` now."""
        self._on_departure(len(indices))
        self._network.send_many(
            [srcs[i] for i in indices],
            [dsts[i] for i in indices],
            [nbytes] * len(indices),
            lambda arrived: self._record_arrivals([indices[i] for i in arrived]),
        )

    def _record_arrivals(self, indices: list[int]) -> None:
        self.ends[indices] = self._env.now
        self._num_pending -= len(indices)
        self._on_arrival(len(indices))
        if not self._num_pending:
            self.done.fire()
