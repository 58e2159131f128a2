"""Incremental max-min fair sharing: which flows use each link, and which rates a change affects.

This module has no clock: the caller passes the current time and must call back at `next_finish`. Rates are recomputed
only for flows that are connected to a change through shared links. Flows that have one common bottleneck and share no
link with other flows form a queue, in which all have the same rate and need no individual updates. The remaining rates
are computed in Python for a few flows, and with numpy for many.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import Final

import numpy as np

from psgdsim.sim.network.flow_table import BottleneckQueue, Flow, FlowTable
from psgdsim.sim.network.max_min import TIE_TOLERANCE, Floats, fair_levels_scalar

FEW_FLOWS: Final = 24
"""Up to this many flows are traversed link by link and solved in Python; more than this can form a queue."""

TIME_TOLERANCE: Final = 4e-15
"""The relative difference below which finish times are equal, so that rounding cannot separate flows."""


class FluidLinks:
    """Links with the given bandwidths [bit/s], shared by flows."""

    def __init__(self, bandwidths: Sequence[float]) -> None:
        self._bandwidth = list(bandwidths)
        self._capacity = np.array(bandwidths, float)
        num = len(bandwidths)
        # Dicts serve as sets that keep their order, so that every run adds the same numbers in the same order.
        self._flows_on: list[dict[Flow, None]] = [{} for _ in range(num)]  # the flows on each link
        self._dirty: dict[int, None] = {}  # links that have changed since the last `update_rates`
        self._newcomers: dict[Flow, None] = {}  # flows that have no rate yet
        self._flows: dict[Flow, None] = {}
        self._num_added = 0
        self._table = FlowTable()
        self._queues: dict[BottleneckQueue, None] = {}
        self._queue_backoff = 0  # the number of rate updates before a queue is tried again
        self._carried = [0.0] * num  # by flows that have ended: a sum of all their partial readings would not be exact
        self._granted = [0.0] * num  # gross bits since the link's last bandwidth change
        self._busy = [0.0] * num  # busy time before that change

    def __contains__(self, flow: object) -> bool:
        return flow in self._flows

    @property
    def is_dirty(self) -> bool:
        """Whether a change requires a call of `update_rates`."""
        return bool(self._dirty)

    # --- events -----------------------------------------------------------------------------------------------

    def add(self, flow: Flow, now: float) -> float:
        """Add a flow. A flow that shares no link starts now; otherwise the next `update_rates` sets the rate.

        Returns the flow's finish time if nothing changes [s], or infinity if that is not known yet.
        """
        self._num_added += 1
        path = flow.path
        flows_on = self._flows_on
        self._table.add(flow, flow.nbits / path.goodput, now)
        self._flows[flow] = None
        flow.order = self._num_added
        for link in path.links:
            flows_on[link][flow] = None

        is_alone = max([len(flows_on[link]) for link in path.links]) == 1
        if is_alone:
            levels = [self._bandwidth[link] / weight for link, weight in zip(path.links, path.weights, strict=True)]
            level = min(path.ceiling, *levels)
            self._table.set_rate(flow, level / path.penalty, now)
            return self._table.finish_time(flow)
        self._newcomers[flow] = None
        for link in path.links:
            self._dirty[link] = None
        return math.inf

    def end(self, flow: Flow, now: float, *, is_complete: bool = True) -> None:
        """Remove a flow that has arrived or was cancelled."""
        if is_complete:
            self._add_busy_time(flow, flow.nbits)
        else:
            self._add_busy_time(flow, self._carried_bits(flow, now))
        _add_on_route(self._carried, flow, flow.accounted)
        del self._flows[flow]
        self._newcomers.pop(flow, None)
        if flow.queue is not None:
            flow.queue.leave(flow)
            if not len(flow.queue):
                del self._queues[flow.queue]
        elif flow.row >= 0:  # a flow that `due_flows` took from its queue is in neither place
            self._table.remove(flow)
        for link in flow.path.links:
            flows = self._flows_on[link]
            del flows[flow]
            if flows:
                self._dirty[link] = None

    def set_bandwidth(self, link: int, bandwidth: float, now: float) -> None:
        """Change a link's capacity [bit/s]; 0 stalls all flows on the link."""
        for flow in self._flows_on[link]:
            self._add_busy_time(flow, self._carried_bits(flow, now))
            if flow.queue is not None:
                flow.queue.limit = 0.0  # this makes `_update_queues` compute it again
        # Bits convert to busy time at the bandwidth under which they were granted.
        if self._bandwidth[link] > 0:
            self._busy[link] += self._granted[link] / self._bandwidth[link]
        self._granted[link] = 0.0
        self._bandwidth[link] = bandwidth
        self._capacity[link] = bandwidth
        self._dirty[link] = None

    def next_finish(self) -> float:
        """Return when the next flow ends if nothing changes [s]; infinite if none does."""
        return min([self._table.next_finish(), *[queue.next_finish for queue in self._queues]])

    def due_flows(self, now: float) -> list[Flow]:
        """Return the flows that finish by `now`, in order of entry; the caller must call `end` for each."""
        horizon = now * (1 + TIME_TOLERANCE)
        due = self._table.due_flows(horizon)
        for queue in list(self._queues):
            while queue.next_finish <= horizon:
                flow = queue.finish()
                flow.queue = None
                due.append(flow)
                queue.set_rate(queue.rate, now)
            if not len(queue):
                del self._queues[queue]
        if len(due) > 1:
            due.sort(key=lambda flow: flow.order)
        return due

    # --- queries ----------------------------------------------------------------------------------------------

    def rate(self, flow: Flow) -> float:
        """Return the rate granted to a flow [bit/s]; with a TCP model, only part of the rate is payload."""
        if flow.queue is None:
            return self._table.rate(flow)
        return flow.queue.rate

    def usage(self, now: float) -> Floats:
        """Return each link's carried bits and equivalent busy time at full bandwidth [s], up to `now`.

        The busy time includes acknowledgements and headers. The utilisation is busy time / elapsed time.
        """
        carried = list(self._carried)
        for flow in self._flows:
            self._add_busy_time(flow, self._carried_bits(flow, now))
            _add_on_route(carried, flow, flow.accounted)
        usage = np.empty((len(carried), 2))
        bandwidth = self._capacity
        usage[:, 0] = carried
        granted = np.divide(self._granted, bandwidth, out=np.zeros_like(bandwidth), where=bandwidth > 0)
        np.add(self._busy, granted, out=usage[:, 1])
        return usage

    def _carried_bits(self, flow: Flow, now: float) -> float:
        """Return the payload that a flow has carried up to `now` [bit]."""
        if flow.queue is None:
            return flow.nbits - self._table.bits_left(flow, now) * flow.path.goodput
        return flow.nbits - flow.queue.bits_left(flow, now) * flow.path.goodput

    def _add_busy_time(self, flow: Flow, total: float) -> None:
        """Add a flow's progress to the busy time of its links."""
        path = flow.path
        nbits = total - flow.accounted
        flow.accounted = total
        if path.is_plain:
            for link in path.route:
                self._granted[link] += nbits
            return
        gross = nbits / path.goodput
        for link, coefficient in zip(path.links, path.coefficients, strict=True):
            self._granted[link] += coefficient * gross

    # --- sharing ----------------------------------------------------------------------------------------------

    def update_rates(self, now: float) -> None:
        """Recompute the rates on the links that have changed since the last call."""
        changed = self._dirty
        self._dirty = {}
        newcomers = self._newcomers
        self._newcomers = {}
        if self._queues:
            changed = self._update_queues(changed, newcomers, now)
        if not changed:
            return
        flows = self._connected_flows(changed)
        if flows is None:
            self._table.update_rates(self._capacity, now)
            busiest = max(changed, key=lambda link: len(self._flows_on[link]))
            self._try_queue(busiest, now)
            return
        levels = fair_levels_scalar([flow.path for flow in flows], self._bandwidth)
        for flow, level in zip(flows, levels, strict=True):
            self._table.set_rate(flow, level / flow.path.penalty, now)

    def _connected_flows(self, changed: Iterable[int]) -> list[Flow] | None:
        """Return the flows connected to the changed links, or None if there are more than `FEW_FLOWS`."""
        flows_on = self._flows_on
        links = list(changed)
        flows: dict[Flow, None] = {}
        if max([len(flows_on[link]) for link in links]) > FEW_FLOWS:
            return None
        seen = set(links)
        for link in links:  # the list grows during the loop
            for flow in flows_on[link]:
                if flow in flows:
                    continue
                flows[flow] = None
                for other in flow.path.links:
                    if other not in seen:
                        seen.add(other)
                        links.append(other)
            if len(flows) > FEW_FLOWS:
                return None
        return list(flows)

    # --- queues -----------------------------------------------------------------------------------------------

    def _update_queues(self, changed: dict[int, None], newcomers: Iterable[Flow], now: float) -> dict[int, None]:
        """Add new flows to queues, then update or dissolve the queues; return the changed links without a queue."""
        for flow in newcomers:
            self._join_queue(flow, now)
        queues = {link: self._link_queue(link) for link in changed}
        for queue in dict.fromkeys(queues.values()):
            if queue is None:
                continue
            num = len(self._flows_on[queue.link])
            rate = self._bandwidth[queue.link] / num
            # The stored limit is only a lower bound; the true one takes a pass over all members.
            if rate * (1 - TIE_TOLERANCE) > queue.limit:
                queue.limit = self._queue_rate_limit(queue.link)
            # A queue forms above `FEW_FLOWS` flows and lasts down to half of that, so it does not flip with each flow.
            if 2 * num <= FEW_FLOWS or rate * (1 - TIE_TOLERANCE) > queue.limit:
                self._dissolve_queue(queue, now)
            else:
                queue.set_rate(rate, now)
        return {link: None for link, queue in queues.items() if queue not in self._queues}

    def _link_queue(self, link: int) -> BottleneckQueue | None:
        """Return the queue of the flows on a link, judged by the first flow; new flows without a queue come last."""
        flows = self._flows_on[link]
        if not flows:
            return None
        return next(iter(flows)).queue

    def _join_queue(self, flow: Flow, now: float) -> None:
        """Add a new flow to the queue on its links; dissolve the queue if outside flows share the flow's links."""
        links = flow.path.links
        queues = {queue: None for queue in map(self._link_queue, links) if queue is not None}
        if not queues:
            return
        queue = next(iter(queues))
        if not self._fits_queue(flow, queue):
            for queue in queues:
                self._dissolve_queue(queue, now)
            return
        self._move_to_queue(flow, queue, now)
        for link in links:
            if link != queue.link:
                queue.limit = min(queue.limit, self._bandwidth[link] / len(self._flows_on[link]))

    def _fits_queue(self, flow: Flow, queue: BottleneckQueue) -> bool:
        """Return whether a new flow is plain, crosses a queue's bottleneck, and meets no flow outside the queue."""
        for link in flow.path.links:
            first = next(iter(self._flows_on[link]))
            if first is not flow and first.queue is not queue:
                return False
        return queue.link in flow.path.links and flow.path.is_plain

    def _move_to_queue(self, flow: Flow, queue: BottleneckQueue, now: float) -> None:
        """Move a flow from the table to a queue."""
        left = self._table.bits_left(flow, now)
        self._table.remove(flow)
        flow.queue = queue
        queue.enter(flow, left, now)

    def _dissolve_queue(self, queue: BottleneckQueue, now: float) -> None:
        """Move the members of a queue back to the table; the rates must then be recomputed."""
        del self._queues[queue]
        for flow in self._flows_on[queue.link]:
            if flow.queue is queue:
                flow.queue = None
                self._table.add(flow, queue.bits_left(flow, now), now)

    def _queue_rate_limit(self, bottleneck: int) -> float:
        """Return the common rate at which the flows on a bottleneck would saturate another link [bit/s]."""
        links = {link for flow in self._flows_on[bottleneck] for link in flow.path.links if link != bottleneck}
        return min([self._bandwidth[link] / len(self._flows_on[link]) for link in links], default=math.inf)

    def _try_queue(self, link: int, now: float) -> None:
        """Turn the flows on a link into a queue if possible; otherwise back off before the next attempt."""
        members = self._flows_on[link]
        if self._queue_backoff or len(members) <= FEW_FLOWS:
            self._queue_backoff = max(0, self._queue_backoff - 1)
            return
        rate = self._bandwidth[link] / len(members)
        limit = self._queue_rate_limit(link)
        if rate * (1 - TIE_TOLERANCE) > limit or not self._can_form_queue(members):
            # An attempt takes a pass over all members, so the pause grows with their number.
            self._queue_backoff = len(members) // 8
            return
        queue = BottleneckQueue(link, limit)
        self._queues[queue] = None
        for flow in members:
            self._move_to_queue(flow, queue, now)
        queue.set_rate(rate, now)

    def _can_form_queue(self, flows: Collection[Flow]) -> bool:
        """Return whether flows have plain paths, and share no link with any other flow."""
        nums = Counter(link for flow in flows for link in flow.path.links)
        if any(num != len(self._flows_on[link]) for link, num in nums.items()):
            return False
        return all(flow.path.is_plain for flow in flows)


def _add_on_route(counters: list[float], flow: Flow, nbits: float) -> None:
    for link in flow.path.route:
        counters[link] += nbits
