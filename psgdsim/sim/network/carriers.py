"""Models of link sharing in virtual time: fluid flows and no contention. `store_and_forward` has the FIFO model."""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np

from psgdsim.base.units import horizon
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.network.flow_table import Flow
from psgdsim.sim.network.fluid import TIME_TOLERANCE, FluidLinks
from psgdsim.sim.network.link_stats import LinkOccupancy
from psgdsim.sim.network.max_min import Floats

OnArrival = Callable[[Flow], None]

LATE_PRIORITY = 2
"""The SimPy priority of events that must run after all others at the same instant; ordinary events have priority 1."""


@dataclass(eq=False)
class MessageCarrier(ABC):
    """The base class of models that carry messages over links.

    Args:
        env: the clock.
        bandwidth: the bandwidth of each link [bit/s]; the owner updates an entry and then calls `set_bandwidth`.
        latency: the latency of each link [s], updated by the owner.
        on_arrival: called with each message that has arrived.
        occupancy: tracks the number of messages on each link.
    """

    env: VirtualClock
    bandwidth: Sequence[float]
    latency: Sequence[float]
    on_arrival: OnArrival
    occupancy: LinkOccupancy

    @abstractmethod
    def start(self, message: Flow) -> None:
        """Start sending a message now."""

    @abstractmethod
    def cancel(self, message: Flow) -> None:
        """Cancel a message that has not arrived."""

    @abstractmethod
    def set_bandwidth(self, link: int, bandwidth: float) -> None:
        """Apply a change of a link's bandwidth from now on."""

    @abstractmethod
    def usage(self, now: float) -> Floats:
        """Return each link's carried bits and equivalent busy time at full bandwidth [s], up to `now`.

        `now` may be any time between the last change and the next. The result has shape (links, 2).
        """


@dataclass(eq=False)
class FluidCarrier(MessageCarrier):
    """A carrier whose flows share links max-min fairly, once the latency has passed."""

    def __post_init__(self) -> None:
        self._links = FluidLinks(self.bandwidth)
        self._has_pending_update = False  # whether `_update_rates` is scheduled
        self._wake_time = math.inf  # of the only alarm that is still valid [s]
        self._alarm = 0  # its number
        self._finish_horizon = 0.0  # after a bandwidth change, flows due by this time complete despite rounding

    def start(self, message: Flow) -> None:
        """Admit a message after its delay."""
        if message.delay > 0:
            self.env.call_after(message.delay, self._admit, message)
        else:
            self._admit(message)

    def _admit(self, message: Flow) -> None:
        if message.is_cancelled:
            return
        if message.nbits == 0 or not message.path.links:
            self.on_arrival(message)
            return
        now = self.env.now
        if self._wake_time <= now * (1 + TIME_TOLERANCE):  # a flow that ends at this instant never meets the new one
            self._wake(self._alarm)
        self.occupancy.change(message.path.route, 1, now)
        self._wake_at(self._links.add(message, now))

    def cancel(self, message: Flow) -> None:
        """Cancel a flow; the bits carried so far stay counted."""
        message.is_cancelled = True
        if message in self._links:
            self._links.cancel(message, self.env.now)
            self.occupancy.change(message.path.route, -1, self.env.now)
            self._wake_at(math.inf)

    def set_bandwidth(self, link: int, bandwidth: float) -> None:
        """Recompute the rates for a new capacity; 0 stalls all flows on the link until the next change."""
        self._links.set_bandwidth(link, bandwidth, self.env.now)
        self._finish_horizon = horizon(self.env.now)
        if self.env.now < self._wake_time:
            self._set_alarm(self.env.now)
        self._wake_at(math.inf)

    def usage(self, now: float) -> Floats:
        """As in `MessageCarrier`."""
        return self._links.usage(now)

    def _wake_at(self, time: float) -> None:
        """Wake up no later than `time` [s]; if rates may have changed, after all other events of this instant."""
        if not self._links.changed:
            if time < self._wake_time:
                self._set_alarm(time)
        elif not self._has_pending_update:
            self._has_pending_update = True
            self.env.call_after(0.0, self._update_rates, None, LATE_PRIORITY)

    def _set_alarm(self, time: float) -> None:
        self._wake_time = time
        self._alarm += 1
        self.env.call_after(max(0.0, time - self.env.now), self._wake, self._alarm)

    def _update_rates(self, _: None) -> None:
        self._has_pending_update = False
        self._links.update_rates(self.env.now)
        self._wake_at(self._links.next_finish())

    def _wake(self, alarm: int) -> None:
        """Deliver the flows that have finished; an alarm that turns out to be early just sets the next."""
        if alarm != self._alarm:  # an earlier one has replaced it, and SimPy cannot cancel an alarm
            return
        self._wake_time = math.inf
        now = self.env.now
        links = self._links
        for flow in links.end_finished(now, max(now, self._finish_horizon)):
            self.occupancy.change(flow.path.route, -1, now)
            self.on_arrival(flow)
        self._wake_at(math.inf if links.changed else links.next_finish())


@dataclass(eq=False)
class IdealCarrier(MessageCarrier):
    """A carrier without contention: latency + size / bottleneck bandwidth (Hockney's alpha-beta model).

    A change of bandwidth applies to messages that start afterwards.
    """

    def __post_init__(self) -> None:
        self._carried = [0.0] * len(self.bandwidth)
        self._busy = [0.0] * len(self.bandwidth)
        self._in_flight: dict[Flow, tuple[float, list[float]]] = {}  # arrival time, link bandwidths
        self._stalled: dict[Flow, None] = {}  # stalled by a link without bandwidth

    def start(self, message: Flow) -> None:
        """Schedule the arrival regardless of other traffic; stall while a link has no bandwidth."""
        time = message.delay
        if message.nbits:
            bandwidths = [self.bandwidth[link] for link in message.path.route]
            narrowest = min(bandwidths, default=math.inf)
            if narrowest == 0:
                self._stalled[message] = None
                return
            time += message.nbits / narrowest
            self._in_flight[message] = self.env.now + time, bandwidths
        self.env.call_after(time, self._arrive, message)

    def _arrive(self, message: Flow) -> None:
        if message.is_cancelled:
            return
        if message.nbits:
            _, bandwidths = self._in_flight.pop(message)
            _count_bits(message, message.nbits, bandwidths, self._carried, self._busy)
        self.on_arrival(message)

    def _count_so_far(self, message: Flow, now: float, carried: list[float], busy: list[float]) -> None:
        """Count the bits that a message in flight has put on the links up to `now`."""
        end, bandwidths = self._in_flight[message]
        left = 0.0
        if end > now:
            left = (end - now) * min(bandwidths, default=math.inf)
        _count_bits(message, max(0.0, message.nbits - left), bandwidths, carried, busy)

    def set_bandwidth(self, link: int, bandwidth: float) -> None:  # noqa: ARG002 - any change may release them
        """Retry the stalled messages; messages in flight keep the initial bandwidths."""
        stalled = self._stalled
        self._stalled = {}
        for message in stalled:
            if not message.is_cancelled:
                self.start(message)

    def cancel(self, message: Flow) -> None:
        """Cancel a message; the bits carried so far stay counted."""
        message.is_cancelled = True
        if message in self._in_flight:
            self._count_so_far(message, self.env.now, self._carried, self._busy)
            del self._in_flight[message]

    def usage(self, now: float) -> Floats:
        """As in `MessageCarrier`."""
        carried = list(self._carried)
        busy = list(self._busy)
        for message in self._in_flight:
            self._count_so_far(message, now, carried, busy)
        return np.array([carried, busy]).T


def _count_bits(
    message: Flow, nbits: float, bandwidths: Sequence[float], carried: list[float], busy: list[float]
) -> None:
    """Count `nbits` on each link of a message's route."""
    for link, bandwidth in zip(message.path.route, bandwidths, strict=True):
        carried[link] += nbits
        busy[link] += nbits / bandwidth
