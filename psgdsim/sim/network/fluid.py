"""Incremental max-min fair sharing: which flows use each link, and which rates a change affects.

This module has no clock: the caller passes the current time and must call back at `next_finish`. A flow is in one of
three places, together with all others on its links:

- *alone*, with the finish time of its entry;
- in a *queue* of flows with one common bottleneck, which all have the same rate and need no individual updates;
- in the *table*. There the rates of the flows that are connected to a change through shared links are recomputed, in
  Python for a few flows, and with numpy for many.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from heapq import heapify, heappop, heappush
from itertools import chain
from operator import attrgetter
from typing import Final

import numpy as np

from psgdsim.sim.network.flow_table import BottleneckQueue, Flow, FlowTable
from psgdsim.sim.network.max_min import TIE_TOLERANCE, Floats, fair_levels_scalar
from psgdsim.sim.network.paths import FlowPath, uncontended_rate
from psgdsim.sim.network.processor_sharing import UNLIMITED_RATE

FEW_FLOWS: Final = 24
"""Up to this many flows of the table are traversed link by link and solved in Python."""

MIN_QUEUE: Final = 4
"""The fewest flows of the table on one link that form a queue."""

TIME_TOLERANCE: Final = 4e-15
"""The relative difference below which finish times are equal, so that rounding cannot separate flows."""

_LoneFlow = tuple[float, int, Flow, float, float]
"""The finish time [s] and `order` of a flow that is alone, the flow, its time of entry [s] and its rate [bit/s]."""


class FluidLinks:
    """Links with the given bandwidths [bit/s], shared by flows; `changed` has the links that need `update_rates`."""

    def __init__(self, bandwidths: Sequence[float]) -> None:
        self._bandwidth = list(bandwidths)
        self._capacity = np.array(bandwidths, float)
        num = len(bandwidths)
        # Dicts serve as sets that keep their order, so that every run adds the same numbers in the same order.
        self._flows_on: list[dict[Flow, None]] = [{} for _ in range(num)]  # the flows on each link
        self.changed: dict[int, None] = {}
        self._flows: dict[Flow, None] = {}
        self._num_added = 0
        self._lone: dict[Flow, _LoneFlow] = {}
        self._lone_finishes: list[_LoneFlow] = []  # a heap, also with flows that are no longer alone
        self._table = FlowTable()
        self._queues: dict[BottleneckQueue, None] = {}
        self._queue_backoff = 0  # the number of rate updates before a queue is tried again
        self._carried = [0.0] * num  # the payload of the flows that have ended
        self._granted = [0.0] * num  # their gross bits, less all that the link had carried at its last change
        self._busy = [0.0] * num  # the busy time before that change

    def __contains__(self, flow: object) -> bool:
        return flow in self._flows

    # --- events -----------------------------------------------------------------------------------------------

    def add(self, flow: Flow, now: float) -> float:
        """Add a flow; return the next finish time that this sets [s], or infinity if only `update_rates` can tell."""
        self._num_added += 1
        flow.order = self._num_added
        self._flows[flow] = None
        path = flow.path
        neighbours: dict[Flow, None] = {}  # one from each link
        for link in path.links:
            flows = self._flows_on[link]
            if flows:
                neighbours[next(iter(flows))] = None
            flows[flow] = None
        if neighbours:
            return self._add_beside(flow, neighbours, now)
        rate = min(uncontended_rate(path, self._bandwidth), UNLIMITED_RATE)
        finish = now + flow.nbits / path.goodput / rate if rate > 0 else math.inf
        entry = self._lone[flow] = finish, flow.order, flow, now, rate
        heappush(self._lone_finishes, entry)
        return finish

    def _add_beside(self, flow: Flow, neighbours: Collection[Flow], now: float) -> float:
        """Add a flow to the queue of all its neighbours if it fits there, and otherwise move them all to the table."""
        path = flow.path
        if len(neighbours) == 1 and path.is_plain and (other := next(iter(neighbours))) in self._lone:
            self._begin_queue(other, path, now)
        queues = {neighbour.queue for neighbour in neighbours}
        queue = queues.pop()
        if queue is not None and not queues and path.is_plain and queue.link in path.links:
            flow.queue = queue
            queue.enter(flow, flow.nbits / path.goodput, now)
            queue.limit = min(queue.limit, self._rate_limit(path, queue.link))
            self._share(queue, now)
            return queue.next_finish
        for neighbour in neighbours:
            self._move_to_table(neighbour, now)
        self._table.add(flow, flow.nbits / path.goodput, now)
        self.changed.update(dict.fromkeys(path.links))
        return math.inf

    def _move_to_table(self, flow: Flow, now: float) -> None:
        """Give a flow a row of the table unless it has one, together with the rest of its queue."""
        if flow.queue is not None:
            self._dissolve_queue(flow.queue, now)
        elif flow in self._lone:
            *_, since, rate = self._end_being_alone(flow)
            self._table.add(flow, flow.nbits / flow.path.goodput, since)
            self._table.set_rate(flow, rate, since)

    def _end_being_alone(self, flow: Flow) -> _LoneFlow:
        entry = self._lone.pop(flow)
        if len(self._lone_finishes) > 2 * len(self._lone):  # or the heap would grow behind a long flow
            self._lone_finishes = list(self._lone.values())
            heapify(self._lone_finishes)
        return entry

    def end_finished(self, now: float, until: float) -> list[Flow]:
        """Remove and return the flows that finish by `until` [s], which rounding may put after `now`, by entry."""
        horizon = until * (1 + TIME_TOLERANCE)
        due = self._table.due_flows(horizon) if len(self._flows) > len(self._lone) else []
        lone = self._lone_finishes
        while lone and lone[0][0] <= horizon:
            entry = heappop(lone)
            if self._lone.get(entry[2]) is entry:
                due.append(entry[2])
        queues = [queue for queue in self._queues if queue.next_finish <= horizon] if self._queues else ()
        for queue in queues:
            while queue.next_finish <= horizon:
                due.append(queue.finish())
                queue.set_rate(queue.rate, now)
        if len(due) > 1:
            due.sort(key=attrgetter("order"))
        for flow in due:
            self._remove(flow, flow.nbits)
        for queue in queues:
            self._share(queue, now)
        return due

    def cancel(self, flow: Flow, now: float) -> None:
        """Remove a flow that has not finished."""
        self._move_to_table(flow, now)
        self._remove(flow, self._carried_bits(flow, now))

    def _remove(self, flow: Flow, nbits: float) -> None:
        """Remove a flow that has carried `nbits`; if it was in a queue, it has left that."""
        path = flow.path
        _count_bits(path, nbits, self._carried, self._granted)
        del self._flows[flow]
        for link in path.links:
            del self._flows_on[link][flow]
        if flow.row >= 0:
            self._table.remove(flow)
            self.changed.update(dict.fromkeys(filter(self._flows_on.__getitem__, path.links)))
        else:
            flow.queue = None
            self._lone.pop(flow, None)

    def set_bandwidth(self, link: int, bandwidth: float, now: float) -> None:
        """Change a link's capacity [bit/s]; 0 stalls all flows on the link."""
        in_flight = 0.0
        for flow in self._flows_on[link]:
            self._move_to_table(flow, now)
            path = flow.path
            in_flight += path.coefficients[path.links.index(link)] * (self._carried_bits(flow, now) / path.goodput)
        # Bits convert to busy time at the bandwidth under which they were granted.
        if self._bandwidth[link] > 0:
            self._busy[link] += (self._granted[link] + in_flight) / self._bandwidth[link]
        self._granted[link] = -in_flight
        self._bandwidth[link] = bandwidth
        self._capacity[link] = bandwidth
        self.changed[link] = None

    def next_finish(self) -> float:
        """Return when the next flow ends if nothing changes [s]; infinite if none does."""
        lone = self._lone_finishes
        while lone and self._lone.get(lone[0][2]) is not lone[0]:
            heappop(lone)
        finish = lone[0][0] if lone else math.inf
        if len(self._lone) == len(self._flows):
            return finish
        return min(finish, self._table.next_finish(), *map(_NEXT_FINISH, self._queues))

    # --- queries ----------------------------------------------------------------------------------------------

    def rate(self, flow: Flow) -> float:
        """Return the rate granted to a flow [bit/s]; with a TCP model, only part of the rate is payload."""
        if flow in self._lone:
            return self._lone[flow][-1]
        return self._table.rate(flow) if flow.queue is None else flow.queue.rate

    def usage(self, now: float) -> Floats:
        """Return each link's carried bits and equivalent busy time at full bandwidth [s], up to `now`.

        The busy time includes acknowledgements and headers. The utilisation is busy time / elapsed time.
        """
        carried, granted = list(self._carried), list(self._granted)
        has_large_table = len(self._table) > FEW_FLOWS
        single: Iterable[Flow] = self._flows
        if has_large_table:
            single = chain(self._lone, *(self._flows_on[queue.link] for queue in self._queues))
        for flow in single:
            _count_bits(flow.path, self._carried_bits(flow, now), carried, granted)
        usage = np.array([carried, granted])
        if has_large_table:
            usage += self._table.progress(len(carried), now)
        usage[1] = self._busy + np.divide(
            usage[1], self._capacity, out=np.zeros(len(carried)), where=self._capacity > 0
        )
        return usage.T

    def _carried_bits(self, flow: Flow, now: float) -> float:
        """Return the payload that a flow has carried up to `now` [bit]."""
        return flow.nbits - self._bits_left(flow, now) * flow.path.goodput

    def _bits_left(self, flow: Flow, now: float) -> float:
        """Return the gross bits that a flow has yet to carry."""
        if flow in self._lone:
            *_, since, rate = self._lone[flow]
            return max(0.0, flow.nbits / flow.path.goodput - rate * (now - since))
        return (self._table if flow.queue is None else flow.queue).bits_left(flow, now)

    # --- the table --------------------------------------------------------------------------------------------

    def update_rates(self, now: float) -> None:
        """Recompute the rates on the links that have changed since the last call."""
        # Since its change, a link may have been emptied, and then got flows that have their rates.
        changed = [link for link in self.changed if (users := self._flows_on[link]) and next(iter(users)).row >= 0]
        self.changed = {}
        if not changed:
            return
        flows = self._connected_flows(changed)
        if flows is None:
            self._table.update_rates(self._capacity, now)
        else:
            levels = fair_levels_scalar([flow.path for flow in flows], self._bandwidth)
            for flow, level in zip(flows, levels, strict=True):
                self._table.set_rate(flow, level / flow.path.penalty, now)
        if flows is None or len(flows) >= MIN_QUEUE:
            self._try_queue(max(changed, key=lambda link: len(self._flows_on[link])), now)

    def _connected_flows(self, changed: Iterable[int]) -> dict[Flow, None] | None:
        """Return the flows connected to the changed links, or None if there are more than `FEW_FLOWS`."""
        links = list(changed)
        flows: dict[Flow, None] = {}
        seen = set(links)
        for link in links:  # the list grows during the loop
            if len(self._flows_on[link]) > FEW_FLOWS:
                return None
            for flow in self._flows_on[link]:
                if flow in flows:
                    continue
                flows[flow] = None
                for other in flow.path.links:
                    if other not in seen:
                        seen.add(other)
                        links.append(other)
            if len(flows) > FEW_FLOWS:
                return None
        return flows

    # --- queues -----------------------------------------------------------------------------------------------

    def _share(self, queue: BottleneckQueue, now: float) -> None:
        """Give the members of a queue equal shares of its link; dissolve it if something else would limit them."""
        num = len(self._flows_on[queue.link])
        if not num:
            del self._queues[queue]
            return
        rate = self._bandwidth[queue.link] / num
        # The stored limit is only a lower bound; the true one takes a pass over all members.
        if rate * (1 - TIE_TOLERANCE) > queue.limit:
            queue.limit = self._queue_rate_limit(queue.link)
        if rate * (1 - TIE_TOLERANCE) > queue.limit:
            self._dissolve_queue(queue, now)
        else:
            queue.set_rate(rate, now)

    def _begin_queue(self, lone: Flow, path: FlowPath, now: float) -> None:
        """Make a plain flow that has been alone a queue, on the slowest link that it shares with a new flow."""
        if not lone.path.is_plain:
            return
        link = min(filter(path.links.__contains__, lone.path.links), key=self._bandwidth.__getitem__)
        lone.queue = BottleneckQueue(link, self._rate_limit(lone.path, link))
        self._queues[lone.queue] = None
        lone.queue.enter(lone, self._bits_left(lone, now), now)
        self._end_being_alone(lone)

    def _dissolve_queue(self, queue: BottleneckQueue, now: float) -> None:
        """Move the members of a queue to the table, where they have no rates until `update_rates`."""
        del self._queues[queue]
        self.changed[queue.link] = None
        for flow in self._flows_on[queue.link]:
            if flow.queue is queue:
                flow.queue = None
                self._table.add(flow, queue.bits_left(flow, now), now)

    def _rate_limit(self, path: FlowPath, bottleneck: int) -> float:
        """Return the common rate at which a flow on a bottleneck reaches its bound or fills another link [bit/s]."""
        limit = path.ceiling
        for link in path.links:
            if link != bottleneck:
                limit = min(limit, self._bandwidth[link] / len(self._flows_on[link]))
        return limit

    def _queue_rate_limit(self, bottleneck: int) -> float:
        return min(self._rate_limit(flow.path, bottleneck) for flow in self._flows_on[bottleneck])

    def _try_queue(self, link: int, now: float) -> None:
        """Turn the flows on a link into a queue if possible; otherwise back off before the next attempt."""
        members = self._flows_on[link]
        if self._queue_backoff or len(members) < MIN_QUEUE:
            self._queue_backoff = max(0, self._queue_backoff - 1)
            return
        rate = self._bandwidth[link] / len(members)
        if not self._can_form_queue(members) or rate * (1 - TIE_TOLERANCE) > (limit := self._queue_rate_limit(link)):
            # An attempt takes a pass over all members, so the pause grows with their number.
            self._queue_backoff = MIN_QUEUE + len(members) // 8
            return
        queue = BottleneckQueue(link, limit)
        self._queues[queue] = None
        for flow in members:
            queue.enter(flow, self._table.bits_left(flow, now), now)
            self._table.remove(flow)
            flow.queue = queue
        queue.set_rate(rate, now)

    def _can_form_queue(self, flows: Collection[Flow]) -> bool:
        """Return whether flows have plain paths, and share no link with any other flow."""
        if not all(flow.path.is_plain for flow in flows):
            return False
        nums = Counter(link for flow in flows for link in flow.path.links)
        return all(num == len(self._flows_on[link]) for link, num in nums.items())


_NEXT_FINISH: Final = attrgetter("next_finish")


def _count_bits(path: FlowPath, nbits: float, carried: list[float], granted: list[float]) -> None:
    """Add a flow's payload to `carried`, and its gross bits with the acknowledgements to `granted`."""
    gross = nbits / path.goodput
    if path.is_plain:
        for link in path.route:
            carried[link] += nbits
            granted[link] += gross
        return
    for link in path.route:
        carried[link] += nbits
    for link, coefficient in zip(path.links, path.coefficients, strict=True):
        granted[link] += coefficient * gross
