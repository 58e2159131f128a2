"""Gossip on the group clock: each worker waits only for its neighbours, so workers may be many steps apart."""

from __future__ import annotations

from functools import partial
from typing import Any, NamedTuple

import numpy as np

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.types import Payload
from psgdsim.core.collectives.neighbours import GossipGraph, GossipNeighbourhood
from psgdsim.core.node import Message, Node
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.costs.base import CollectiveTiming
from psgdsim.sim.group_clock.costs.bursts import MessageBurst
from psgdsim.sim.group_clock.costs.cache import CostCache
from psgdsim.sim.group_clock.in_flight import InFlightCollective
from psgdsim.sim.group_clock.spans import RankSpans
from psgdsim.sim.group_clock.workers import WorkerClocks
from psgdsim.sim.network.max_min import Floats


class _Wait(NamedTuple):
    """The workers' idle time in an exchange, the messages of that exchange, and the time that they cover [s]."""

    since: Floats
    until: Floats
    messages: RankSpans
    transfer: Floats


class GroupNeighbourhood(GossipNeighbourhood):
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
        self._last_wait: _Wait | None = None

    async def exchange(self, payload: Payload, tag: str) -> list[Message]:
        """Let all workers send and receive, and wait for a gradient beside that, as the next kernel would."""
        workers = self._workers
        starts = self._node.times
        find_cost = partial(CostCache.gossip_cost, graph=self._graph, payload=payload)
        collective = InFlightCollective(self._cluster, workers.ranks, workers.costs, find_cost, starts)
        ends = (await workers.carry(collective, starts)).ends
        messages = self._record_messages(tag, collective, find_cost(workers.costs).burst, starts, ends)

        idle_since = np.maximum(starts, workers.cpu_free_at)
        times = np.maximum(ends, idle_since)
        transfer = self._transfer_seconds(messages, idle_since, times)
        self._node.times = await workers.finish_transfer(CollectiveTiming(times, transfer))
        return [Message(src, tag, payload) for src in self.sources]

    def _record_messages(
        self, tag: str, collective: InFlightCollective, burst: MessageBurst, starts: Floats, ends: Floats
    ) -> RankSpans:
        """Put an exchange on the timeline and on the links, given when the workers begin and end it [s]."""
        pairs = src, dst = burst.flows.src, burst.flows.dst
        sent_at = starts[src]
        arrivals = sent_at + burst.flows.delay + burst.contended_seconds
        # An estimated exchange ends at other times than its undisturbed messages.
        last = np.zeros_like(ends)
        np.maximum.at(last, np.concatenate(pairs), np.tile(arrivals, 2))
        is_delayed = collective.is_estimate and self._cluster.timeline.is_recording
        shown_ends = collective.record_delay(last, ends) if is_delayed else ends
        shown, arrivals = (np.maximum(arrivals + (times - last)[dst], sent_at) for times in (shown_ends, ends))

        self._cluster.timeline.add_messages(tag, pairs, sent_at, shown, int(burst.sent[:, 0].sum()) // len(src))
        busy = collective.load_until(float(ends.max())).busy
        self._cluster.usage.add_messages(burst, sent_at + burst.flows.delay, arrivals, busy)
        return RankSpans.of_messages(pairs, sent_at, arrivals)

    def _transfer_seconds(self, messages: RankSpans, since: Floats, until: Floats) -> Floats:
        """Return each worker's idle time with a message in flight [s]; early messages count for the last step."""
        if (last := self._last_wait) is not None:
            both = RankSpans._make(map(np.hstack, zip(last.messages, messages, strict=True)))
            self._cluster.counters.charge_last_wait(both.covered(last.since, last.until) - last.transfer)
        self._last_wait = _Wait(since, until, messages, messages.covered(since, until))
        return self._last_wait.transfer
