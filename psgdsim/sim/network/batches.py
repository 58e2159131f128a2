"""Batches of messages that are sent together.

Messages of equal size are carried as one aggregate flow until they share a link with other flows. The aggregate loads
each link once per member that crosses it, and runs at the rate at which the first link saturates. This equals each
member's max-min fair rate if every member crosses a saturated link (Bertsekas and Gallager, "Data Networks", 2nd ed.
1992, section 6.5.2).
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import chain

import simpy

from psgdsim.sim.network.flow_table import Flow
from psgdsim.sim.network.max_min import TIE_TOLERANCE
from psgdsim.sim.network.paths import FlowPath

OnArrivals = Callable[[list[int]], None]


class MessageBatch:
    """Messages sent together. Simultaneous arrivals are reported in one callback, as ascending indices."""

    def __init__(self, env: simpy.Environment, on_arrival: OnArrivals) -> None:
        self._env = env
        self._on_arrival = on_arrival
        self._arrived: list[int] = []

    def record_arrivals(self, messages: Sequence[int]) -> None:
        """Record the arrival of messages, given by index."""
        if not self._arrived:  # otherwise an event is already scheduled, and will report these too
            event = self._env.event()
            event.callbacks.append(self._report_arrivals)
            event.succeed()
        self._arrived += messages

    def _report_arrivals(self, _: simpy.Event) -> None:
        arrived = self._arrived
        self._arrived = []
        self._on_arrival(sorted(arrived))


class BatchDelivery:
    """A subset of a batch's messages, by index, with the destination hosts; used like a `DeliveryEvent`."""

    __slots__ = ("batch", "flow", "indices", "is_cancelled", "receivers")

    def __init__(self, batch: MessageBatch, indices: Sequence[int], receivers: Sequence[int] = ()) -> None:
        self.batch = batch
        self.indices = indices
        self.receivers = receivers
        self.flow: Flow | None = None
        self.is_cancelled = False

    def succeed(self) -> None:
        """Record that the messages have arrived."""
        self.batch.record_arrivals(self.indices)


class AggregateFlow(Flow):
    """Messages of equal size that start together; all paths have equal delays and cross no link twice."""

    __slots__ = ("paths",)

    def __init__(self, paths: Sequence[FlowPath], nbits: float, batch: MessageBatch) -> None:
        route = tuple(chain.from_iterable([path.route for path in paths]))
        members_on = Counter(route)
        weights = tuple(map(float, members_on.values()))
        path = FlowPath(
            route=route,
            links=tuple(members_on),
            coefficients=weights,
            penalty=1.0,
            ceiling=math.inf,
            weights=weights,
            goodput=1.0,
            delay=paths[0].delay,
            is_plain=False,
        )
        super().__init__(path, nbits, BatchDelivery(batch, range(len(paths))))
        self.paths = paths

    def is_fair_rate(self, rate: float, bandwidth: Sequence[float]) -> bool:
        """Return whether every member crosses a link that `rate` [bit/s] saturates, assuming no other flows."""
        loads = zip(self.path.links, self.path.weights, strict=True)
        full = {link for link, weight in loads if bandwidth[link] <= weight * rate * (1 + TIE_TOLERANCE)}
        return not any(full.isdisjoint(path.route) for path in self.paths)

    def members(self) -> list[Flow]:
        """Return a flow for each message."""
        return [Flow(path, self.nbits, BatchDelivery(self.owner.batch, (i,))) for i, path in enumerate(self.paths)]
