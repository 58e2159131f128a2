"""Gossip on the group clock: each worker waits only for its neighbours, so workers may be many steps apart."""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.types import Payload
from psgdsim.core.collectives.neighbours import GossipGraph, Neighbourhood
from psgdsim.core.node import Message, Node
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.costs.base import CollectiveTiming
from psgdsim.sim.group_clock.workers import WorkerClocks
from psgdsim.sim.network.max_min import Floats


class _Spans(NamedTuple):
    """Spans of time [s], with a row for each worker."""

    starts: Floats
    ends: Floats

    def covered(self, since: Floats, until: Floats) -> Floats:
        """Return for how long each worker has at least one span between two times [s]."""
        order = np.argsort(self.starts)
        starts, ends = (np.take_along_axis(times, order, 1).T for times in self)
        seconds = np.zeros_like(since)
        for start, end in zip(starts, np.minimum(ends, until), strict=True):
            seconds += np.maximum(end - np.maximum(start, since), 0.0)
            since = np.maximum(since, end)
        return seconds


class _Wait(NamedTuple):
    """The workers' idle time in an exchange, the messages of that exchange, and the time that they cover [s]."""

    since: Floats
    until: Floats
    messages: _Spans
    transfer: Floats


class GroupNeighbourhood(Neighbourhood):
    """The first worker's neighbourhood, whose one exchange per step advances the clocks of all workers."""

    _node: Any

    def __init__(self, node: Node, graph: GossipGraph, cluster: GroupClockCluster, workers: WorkerClocks) -> None:
        super().__init__(node, graph)
        if cluster.topology.multicast != "unicast":
            raise EngineNotApplicable("topology.multicast")
        if len(set(map(len, graph.sources))) > 1 or not self.sources:  # the first worker's kernels stand for all
            raise EngineNotApplicable("strategy.graph")
        self._cluster = cluster
        self._workers = workers
        self._senders = np.column_stack([workers.ranks, graph.sources])  # each worker, and then its sources
        self._last_wait: _Wait | None = None

    async def exchange(self, payload: Payload, tag: str) -> list[Message]:
        """Let all workers send and receive, and wait for a gradient beside that, as the next kernel would."""
        workers = self._workers
        starts = self._node.times
        ends = await workers.run_collective(starts, lambda costs: costs.gossip_cost(self._graph, payload), tag)
        cost = workers.costs.gossip_cost(self._graph, payload)
        arrivals = (starts + cost.peer_seconds)[self._senders]
        # An estimated exchange ends at another time than its undisturbed messages.
        arrivals += (ends - arrivals.max(axis=1))[:, None]
        messages = _Spans(starts[self._senders], np.maximum(arrivals, starts[self._senders]))
        nbytes = int(cost.sent[0, 0]) // len(self.sources)
        for src, start, end in zip(*(array.T[1:] for array in (self._senders, *messages)), strict=True):
            self._cluster.timeline.add_messages(tag, (src, workers.ranks), start, end, nbytes)
        idle_since = np.maximum(starts, workers.cpu_free_at)
        transfer = self._transfer_seconds(messages, idle_since, ends)
        self._node.times = await workers.finish_transfer(CollectiveTiming(np.maximum(ends, idle_since), transfer))
        return [Message(src, tag, payload) for src in self.sources]

    def _transfer_seconds(self, messages: _Spans, since: Floats, until: Floats) -> Floats:
        """Return each worker's idle time with a message in flight [s]; early messages count for the last step."""
        if (last := self._last_wait) is not None:
            both = _Spans(*map(np.hstack, zip(last.messages, messages, strict=True)))
            self._cluster.counters.charge_last_wait(both.covered(last.since, last.until) - last.transfer)
        self._last_wait = _Wait(since, until, messages, messages.covered(since, until))
        return self._last_wait.transfer
