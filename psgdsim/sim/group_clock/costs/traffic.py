"""The fluid model for many messages that wait for each other, in a few hundred steps instead of one per event.

Entry and arrival times are tracked per message. Only the rates are approximate: rates are recomputed after each step,
and apply from the mean time of the step's events. A message that entered during the step gets the new rate from entry.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import numpy as np

from psgdsim.sim.group_clock.costs.flows import FlowArrays
from psgdsim.sim.group_clock.costs.windows import CongestionWindows
from psgdsim.sim.network.max_min import Floats, Ints, fair_levels

OVERLAP_TOLERANCE: Final = 1e-7
"""An overlap of up to this share of a message's time is rounding, or comes from parts that differ by one value."""

EARLY_STEP_SHARE: Final = 0.03
"""A step lasts at least this share of the time until the last worker enters, since early errors fade while all wait."""

NUM_LINK_SETS: Final = 8
"""Links are searched for an overload in this many sets, which bounds the memory and mostly ends with the first."""


class _KeyIndex:
    """An index from each key, 0 to `num - 1`, to the entries of an array that have this key."""

    def __init__(self, keys: Ints, num: int) -> None:
        self._order = np.argsort(keys, kind="stable")
        self._counts = np.bincount(keys, minlength=num)
        self._firsts = np.cumsum(self._counts) - self._counts

    def lookup(self, keys: Ints) -> tuple[Ints, Ints]:
        """Return all entries whose key is in `keys`, and the index of each entry's key in `keys`."""
        counts = self._counts[keys]
        owner = np.repeat(np.arange(len(keys)), counts)
        shifts = self._firsts[keys] - (np.cumsum(counts) - counts)
        return self._order[np.arange(len(owner)) + shifts[owner]], owner


class MessageSpans(NamedTuple):
    """Messages on `flows`: each message's flow, and the times of entering and leaving the links [s]."""

    flows: FlowArrays
    flow: Ints
    enters: Floats
    arrivals: Floats


def is_overloaded(*all_spans: MessageSpans) -> bool:
    """Return whether any link is ever overloaded if every message runs at its uncontended rate."""
    if not all_spans[0].flows.has_sharing:
        return False
    for piece in range(NUM_LINK_SETS):
        links, times, changes = map(
            np.concatenate, zip(*(_utilisation_changes(spans, piece) for spans in all_spans), strict=True)
        )
        if np.cumsum(changes[np.lexsort((changes, times, links))]).max(initial=0) > 1 + OVERLAP_TOLERANCE:
            return True
    return False


def _utilisation_changes(spans: MessageSpans, piece: int) -> tuple[Ints, Floats, Floats]:
    """Return the link, the time and the amount of each change in the utilisation of one set of links."""
    flows = spans.flows
    chosen = np.flatnonzero((flows.link % NUM_LINK_SETS == piece) & (flows.cost > 0))
    matches, message = _KeyIndex(flows.flow[chosen], len(flows.src)).lookup(spans.flow)
    entry = chosen[matches]
    use = flows.cost[entry] / flows.solo_bit_time[flows.flow[entry]]
    enters = spans.enters[message]
    leaves = enters + (spans.arrivals[message] - enters) * (1 - OVERLAP_TOLERANCE)
    return np.tile(flows.link[entry], 2), np.concatenate([enters, leaves]), np.concatenate([use, -use])


class MessageOrder:
    """The order of messages, given each message's round number, sender clock and receiver clock.

    A gate stands for one clock in one round. A gate opens once its messages have arrived and the previous gate is open.
    Each clock's first gate has no messages, and opens when the clock's worker enters.

    Attributes:
        gates: each message's gate at the sender and at the receiver, in two rows.
        clock: the clock of each gate.
        first: each clock's first gate.
        last: each clock's last gate.
        released: the messages that are sent when a gate opens.
    """

    def __init__(self, rounds: Ints, src: Ints, dst: Ints, num_clocks: int) -> None:
        width = int(rounds.max()) + 2
        keys = [np.arange(num_clocks) * width, src * width + rounds + 1, dst * width + rounds + 1]
        distinct, gates = np.unique(np.concatenate(keys), return_inverse=True)
        self.gates = gates[num_clocks:].reshape(2, -1)
        self.clock = distinct // width
        self.first = gates[:num_clocks].copy()
        self.last = np.append(self.first[1:], len(distinct)) - 1
        self.released = _KeyIndex(self.gates[0] - 1, len(distinct))


class _GateStates:
    """The state of the gates in one run of a collective; `times` has when each gate opened [s]."""

    def __init__(self, order: MessageOrder) -> None:
        self._order = order
        self._missing = np.bincount(order.gates.ravel(), minlength=len(order.clock)) + 1
        self._has_next = np.diff(order.clock, append=-1) == 0
        self.times = np.zeros(len(order.clock))

    def satisfy(self, gates: Ints, times: Floats) -> tuple[Ints, Floats]:
        """Meet one condition of each gate at a time; return the messages that this releases, and when [s]."""
        opened = [gates[:0]]
        while len(gates):
            np.maximum.at(self.times, gates, times)
            np.subtract.at(self._missing, gates, 1)
            gates = np.unique(gates[self._missing[gates] == 0])
            opened.append(gates)
            times = self.times[gates[self._has_next[gates]]]
            gates = gates[self._has_next[gates]] + 1
        gates = np.concatenate(opened)
        messages, owner = self._order.released.lookup(gates)
        return messages, self.times[gates[owner]]


class MessageTimes(NamedTuple):
    """The send, link entry and arrival times of each message, and the end time of each clock [s]."""

    begins: Floats
    enters: Floats
    arrivals: Floats
    ends: Floats


class ScheduledTraffic:
    """Messages of `nbits` bits in an `order`; `flow` has the entry of each in `flows`."""

    def __init__(self, flows: FlowArrays, flow: Ints, nbits: Floats, order: MessageOrder) -> None:
        self.flows = flows
        self.flow = flow
        self.nbits = nbits
        self.order = order
        self._entries = _KeyIndex(flows.flow, len(flows.src))

    def solo_times(self, starts: Floats, windows: CongestionWindows | None) -> MessageTimes:
        """Return the times if no message slows another, given when each clock starts [s]."""
        return TrafficSolver(self, starts, windows).run(self.flows.solo_bit_time.take, math.inf)

    def shared_times(
        self, starts: Floats, windows: CongestionWindows | None, step: float, earliest: Floats | None = None
    ) -> MessageTimes:
        """Return the times if messages share links; events within `step` seconds change the rates together.

        No message is sent before its time in `earliest` [s].
        """
        bit_time_of = partial(self.bit_time, of_entries=self.flows.cost, of_flows=self.flows.solo_bit_time)
        return TrafficSolver(self, starts, windows, earliest).run(bit_time_of, step)

    def bottleneck_seconds(self, messages: Ints) -> Floats:
        """Return a bound on each message's time on the links, if all `messages` enter together [s]."""
        flows = self.flows
        entry, owner = self._entries.lookup(self.flow[messages])
        link = flows.link[entry]
        seconds: Floats = self.nbits[messages] * flows.solo_bit_time[self.flow[messages]]
        if flows.has_sharing:
            busy = np.bincount(link, flows.cost[entry] * self.nbits[messages][owner])
            np.maximum.at(seconds, owner, busy[link])
        return seconds

    def count_per_link(self, messages: Ints) -> Ints:
        """Return how many of `messages` load each link."""
        entry, _ = self._entries.lookup(self.flow[messages])
        return np.bincount(self.flows.link[entry], minlength=self.flows.num_links)

    def bit_time(self, flow: Ints, of_entries: Floats, of_flows: Floats) -> Floats:
        """Return the time per bit of messages on the given flows, with max-min fair sharing of links [s].

        `of_entries` and `of_flows` are as `FlowArrays.cost` and `FlowArrays.solo_bit_time`.
        """
        flows = self.flows
        alone = of_flows[flow]
        entry, owner = self._entries.lookup(flow)
        link = flows.link[entry]
        cost = of_entries[entry]
        use = np.divide(cost, alone[owner], out=np.zeros_like(cost), where=cost > 0)
        is_short = np.bincount(link, use, flows.num_links) > 1 + OVERLAP_TOLERANCE
        contended = np.flatnonzero(is_short[link])
        if not len(contended):
            return alone
        penalty = flows.penalty[flow]
        short = np.flatnonzero(is_short)
        renumbered = np.empty(flows.num_links, np.int64)
        renumbered[short] = np.arange(len(short))
        ceiling = np.divide(penalty, alone, out=np.full_like(alone, np.inf), where=alone > 0)
        weight = cost[contended] / penalty[owner[contended]]
        bit_time: Floats = penalty / fair_levels(
            np.ones(len(short)), owner[contended], renumbered[link[contended]], weight, ceiling
        )
        return bit_time


class TrafficSolver:
    """A solver for one run of `traffic`, whose clocks begin at `starts` [s]."""

    def __init__(
        self,
        traffic: ScheduledTraffic,
        starts: Floats,
        windows: CongestionWindows | None,
        earliest: Floats | None = None,
    ) -> None:
        self._traffic = traffic
        self._earliest = earliest
        self._windows = windows
        self._last_entry = float(starts.max())
        self._gates = _GateStates(traffic.order)
        self._begins, self._enters, self._arrivals, self._since = np.zeros((4, len(traffic.nbits)))
        self._bits_left = traffic.nbits.copy()  # at the time in `_since`
        self._now = -math.inf
        self._live: Ints = np.zeros(0, np.int64)
        self._waiting = self._live  # sent, but not yet on their links
        self._send(*self._gates.satisfy(traffic.order.first, starts))

    def run(self, bit_time_of: Callable[[Ints], Floats], step: float) -> MessageTimes:
        """Return all times, given a function that returns each flow's time per bit, and the step length [s]."""
        while len(self._live) or len(self._waiting):
            self._advance(bit_time_of(self._traffic.flow[self._live]), step)
        return self._message_times()

    def _message_times(self) -> MessageTimes:
        return MessageTimes(self._begins, self._enters, self._arrivals, self._gates.times[self._traffic.order.last])

    def _advance(self, bit_time: Floats, step: float, until: float = math.inf) -> None:
        """Advance by one step; the state of the links is constant up to `until` [s]."""
        live = self._live
        ends = self._since[live] + self._bits_left[live] * bit_time
        event = min(ends.min(initial=math.inf), self._enters[self._waiting].min(initial=math.inf))
        self._now = max(self._now, min(event + max(step, EARLY_STEP_SHARE * (self._last_entry - event)), until))
        has_arrived = ends <= self._now
        self._deliver(live[has_arrived], ends[has_arrived])
        entered = self._admit_waiting()
        continuing = live[~has_arrived]
        if len(continuing):
            events = np.concatenate([ends[has_arrived], self._enters[entered]])
            change = until if self._now == until else events.mean()
            self._since[continuing] = np.maximum(self._since[continuing], change)
            self._bits_left[continuing] = (ends[~has_arrived] - self._since[continuing]) / bit_time[~has_arrived]
        self._live = np.concatenate([continuing, entered])

    def _deliver(self, messages: Ints, times: Floats) -> None:
        self._arrivals[messages] = times
        gates = self._traffic.order.gates[:, messages]
        self._send(*self._gates.satisfy(gates.ravel(), np.concatenate([times, times])))

    def _send_times(self, messages: Ints, times: Floats) -> tuple[Floats, Floats]:
        """Return the send times of messages that are due at `times`, and the delays until link entry [s]."""
        if self._earliest is not None:
            times = np.maximum(times, self._earliest[messages])
        flows = self._traffic.flows
        flow = self._traffic.flow[messages]
        delay = flows.delay[flow]
        if self._windows is not None:
            delay = delay + self._windows.extra_delay_on(
                flow, times, self._bits_left[messages], delay, flows.solo_bit_time[flow]
            )
        return times, delay

    def _send(self, messages: Ints, times: Floats) -> None:
        times, delay = self._send_times(messages, times)
        self._begins[messages] = times
        self._enters[messages] = self._since[messages] = times + delay
        self._waiting = np.concatenate([self._waiting, messages])

    def _admit_waiting(self) -> Ints:
        """Return the waiting messages that have entered the links by now."""
        waiting = self._waiting
        has_entered = self._enters[waiting] <= self._now
        self._waiting = waiting[~has_entered]
        return waiting[has_entered]
