"""Gossip on the group clock: each worker waits only for its neighbours, so workers may be many steps apart."""

from __future__ import annotations

from functools import partial
from typing import Any, NamedTuple

import numpy as np

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.arrays.spans import RankSpans, divide_work
from psgdsim.base.types import Payload
from psgdsim.base.units import ROUNDING
from psgdsim.core.collectives.neighbours import GossipGraph, GossipNeighbourhood
from psgdsim.core.delay_causes import RANDOM_DELAYS, delay_name
from psgdsim.core.node import Message, Node
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.costs.base import CollectiveTiming
from psgdsim.sim.group_clock.costs.bursts import GossipCostModel
from psgdsim.sim.group_clock.costs.cache import CostCache
from psgdsim.sim.group_clock.in_flight import InFlightCollective, scale_gains
from psgdsim.sim.group_clock.link_states import LinkInterval
from psgdsim.sim.group_clock.workers import WorkerClocks
from psgdsim.sim.network.max_min import Floats


class _Wait(NamedTuple):
    """The workers' idle time in an exchange, the messages of that exchange, and the time that they cover [s]."""

    since: Floats
    until: Floats
    messages: RankSpans
    transfer: Floats


class _Exchange(InFlightCollective):
    """One step's messages, each with its own delay."""

    cost: GossipCostModel
    _departures: Floats  # after the random delays [s]; set if the exchange is disturbed

    def _disturbed_timing(self) -> CollectiveTiming:
        burst, usual = self.cost.bursts[0], self.base_timing.arrivals
        sent_at = self.starts[burst.flows.src]
        undisturbed = burst.rough_model.arrivals(sent_at, self.conditions.undisturbed(self.state))
        self._departures = burst.rough_model.after_jitter(sent_at, self.conditions.delays)
        delay = burst.rough_model.carry(self._departures, self.conditions) - undisturbed
        arrivals = usual + scale_gains(delay, usual - sent_at, undisturbed - sent_at)
        ends = self.cost.end_times(burst, self.starts, arrivals)
        return CollectiveTiming(ends, ends - self.starts, arrivals=arrivals)

    def record_messages(self, tag: str) -> RankSpans:
        """Put the messages on the timeline and on the links, and return their spans."""
        burst, arrivals = self.cost.bursts[0], self.solo_timing.arrivals
        pairs = src, dst = burst.flows.src, burst.flows.dst
        sent_at = departures = self.starts[src]
        if self.conditions.delays is not None:
            departures = self._departures
            self.cluster.timeline.add("delay", delay_name(tag, RANDOM_DELAYS), src, sent_at, departures, dst)
        self.cluster.timeline.add_messages(tag, pairs, sent_at, arrivals, int(burst.sent[:, 0].sum()) // len(sent_at))
        self._record_on_links(departures + burst.flows.delay, arrivals)
        return RankSpans.of_messages(pairs, sent_at, arrivals)

    def _record_on_links(self, enters: Floats, arrivals: Floats) -> None:
        """Count each message's bits by its speed in each state of the links that it meets."""
        burst = self.cost.bursts[0]
        intervals = list(self.conditions.intervals_between(enters.min(), arrivals.max()))
        edges = np.clip([[0.0], *([each.end] for each in intervals)], enters, arrivals)
        states = {each.state: i for i, each in enumerate(intervals)}
        state_of = np.array([states[each.state] for each in intervals])
        shares = np.ones((1, len(enters))) if len(intervals) == 1 else self._shares(intervals, np.diff(edges, axis=0))
        rows, messages = np.nonzero(shares > ROUNDING)
        for state, number in states.items():
            if (is_met := state_of[rows] == number).any():
                parts = rows[is_met], messages[is_met]
                spans = edges[:-1][parts], edges[1:][parts]
                self.cluster.usage.add_messages(burst, parts[1], shares[parts], spans, state.bandwidth)
        self.cluster.usage.count_queues(burst.load)

    def _shares(self, intervals: list[LinkInterval], lengths: Floats) -> Floats:
        """Return the share of each message in each interval, given the time that it spends there [s]."""
        model = self.cost.bursts[0].rough_model
        shared = np.array([model.shared_seconds(each.state) for each in intervals])
        alone = np.array([model.seconds(each.state) for each in intervals])
        return divide_work(lengths / (shared + 1e-30), lengths / (alone + 1e-30))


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
        exchange = _Exchange(self._cluster, workers.ranks, workers.costs, find_cost, starts)
        ends = (await workers.carry(exchange, starts)).ends
        messages = exchange.record_messages(tag)

        idle_since = np.maximum(starts, workers.cpu_free_at)
        times = np.maximum(ends, idle_since)
        transfer = self._transfer_seconds(messages, idle_since, times)
        self._node.times = await workers.finish_transfer(CollectiveTiming(times, transfer))
        return [Message(src, tag, payload) for src in self.sources]

    def _transfer_seconds(self, messages: RankSpans, since: Floats, until: Floats) -> Floats:
        """Return each worker's idle time with a message in flight [s]; early messages count for the last step."""
        if (last := self._last_wait) is not None:
            both = RankSpans._make(map(np.hstack, zip(last.messages, messages, strict=True)))
            self._cluster.counters.charge_last_wait(both.covered(last.since, last.until) - last.transfer)
        self._last_wait = _Wait(since, until, messages, messages.covered(since, until))
        return self._last_wait.transfer
