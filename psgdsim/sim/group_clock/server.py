"""A synchronous server on the group clock. Its messages are simulated one by one, because they are few."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, NoReturn

import numpy as np

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.arrays.spans import merge_spans
from psgdsim.base.io.row_file import Row
from psgdsim.base.types import Params, Payload, PyTree
from psgdsim.core import wire
from psgdsim.core.columns import Activity
from psgdsim.core.node import Kernel, Message, Take, snapshot
from psgdsim.core.trace import LinkBin, LinkReport, RankLog, RankReport
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.disturbances.cluster import SimCluster
from psgdsim.sim.disturbances.link_changes import LinkConditions
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.kernel_shapes import result_shapes
from psgdsim.sim.network.max_min import Floats
from psgdsim.sim.network.server_links import ServerLinks
from psgdsim.sim.network.server_network import ServerNetwork
from psgdsim.sim.node.lock_step import LockStepChannel, LockStepNode, refuse_message
from psgdsim.sim.ranks.frame_sizes import FrameSizeCache
from psgdsim.sim.ranks.kernel_times import KernelTimes, TimedCall
from psgdsim.sim.recovery.column_log import StepTable
from psgdsim.sim.values.handles import contents_if_ready

# ruff: noqa: D102, ARG002 - `Node` documents the methods


_Span = tuple[Activity, float, float]
"""An activity of the server, with its start and end [s]."""


def _transfer_spans(starts: Floats, ends: Floats) -> list[_Span]:
    return [("transfer", start, end) for start, end in merge_spans(zip(starts.tolist(), ends.tolist(), strict=True))]


def _decline_outage(*_: object) -> NoReturn:
    raise EngineNotApplicable("changes")


class _GeneralNetwork:
    """The counterpart of `ServerNetwork` for any topology and network model."""

    def __init__(self, experiment: Experiment) -> None:
        self._env = VirtualClock()
        cluster = SimCluster(experiment, self._env, [], lambda *_: None, lambda: None)
        cluster.conditions = LinkConditions(cluster.network, _decline_outage, _decline_outage)
        cluster.start()
        self._network = cluster.network
        self.link_stats = cluster.link_stats
        self._hosts = [cluster.topology.host_of(rank) for rank in range(experiment.num_ranks)]

    def carry_all(self, starts: Floats, nbytes: int, *, is_push: bool) -> Floats:
        arrivals: dict[int, float] = {}

        def send(worker: int) -> None:
            src, dst = (worker, -1) if is_push else (-1, worker)
            delivery = self._network.send(self._hosts[src], self._hosts[dst], nbytes)
            delivery.callbacks.append(lambda _: arrivals.update({worker: self._env.now}))

        for worker, start in enumerate(starts.tolist()):
            self._env.call_at(start, partial(send, worker))
        while len(arrivals) < len(starts):
            if (time := self._env.peek()) > self.link_stats.series.edge:
                self.link_stats.series.advance(time)
            self._env.step()
        return np.array([arrivals[worker] for worker in range(len(starts))])


class GroupServerNode(LockStepNode):
    """The server, with the messages of all workers. All pushes must arrive before the replies leave, and vice versa.

    Attributes:
        replies: for each reply to all workers, the payload, its departure [s], and its arrivals [s].
        last_tables: the server's last row, if the others are not kept.
    """

    def __init__(self, cluster: GroupClockCluster) -> None:
        experiment = cluster.experiment
        super().__init__(experiment, experiment.world_size)
        self.replies = LockStepChannel(cluster.env)
        self._pushes = LockStepChannel(cluster.env)
        self._verdicts = LockStepChannel(cluster.env)
        self._cluster = cluster
        self._now = 0.0
        self._calls_per_push: list[TimedCall] | None = None  # while one call of `take` stands for all pushes
        self._log = RankLog(self.rank, lambda: self._now, max_events=0, keeps_rows=False)
        self._kernel_times = KernelTimes(experiment, cluster.topology, self.rank)
        self._sizes = FrameSizeCache()
        links = ServerLinks.for_experiment(experiment, cluster.topology)
        self._network = _GeneralNetwork(experiment) if links is None else ServerNetwork(links)
        self._uplinks = np.arange(self.world_size), np.full(self.world_size, self.rank)
        self.last_tables: list[StepTable] = []

    @property
    def now(self) -> float:
        return self._now

    @property
    def sent_nbytes(self) -> int:
        """The bytes that the server has sent so far."""
        return self._log.sent_nbytes

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        result = result_shapes(self._cluster.shapes, kernel, arguments)
        if kernel.is_concurrent or self._kernel_times.is_free(kernel):
            return result
        if kernel.rows is not None:
            raise EngineNotApplicable("strategy (its server computes gradients)")
        if seconds := self._kernel_times.duration(kernel, arguments, result, self._now):
            call = TimedCall.of_kernel(kernel, seconds)
            if self._calls_per_push is None:
                self._log_spans(self._run_calls([call], np.array([self._now])))
            else:
                self._calls_per_push.append(call)
        return result

    async def read(self, value: PyTree) -> Any:
        return self._cluster.shapes.read(value)

    # --- messages ---------------------------------------------------------------------------------------------

    def push(self, payload: Payload, tag: str, starts: Floats) -> Floats:
        """Carry the messages that the workers send at `starts`, and return their arrivals [s]."""
        sizes = self._sizes.measure(payload)
        self._cluster.counters.sent += sizes
        ends = self._carry(tag, sizes[0], starts, is_push=True)
        self._pushes.put(tag, (snapshot(payload), starts, ends))
        return ends

    async def recv_each(self, srcs: Sequence[int], take: Take, *, tag: str) -> Sequence[Any]:
        self._expect_all_workers(srcs, tag)
        payload, starts, ends = await self._pushes.take(tag)
        calls = self._calls_per_push = []
        result = await take(Message(0, tag, payload))
        self._calls_per_push = None
        self._log_spans([*_transfer_spans(starts, ends), *self._run_calls(calls, np.sort(ends))])
        return [result] * len(srcs)

    async def send_each(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        self._expect_all_workers(dsts, tag)
        if self._pushes or self.replies:  # the network has passed the server's own time
            refuse_message(tag)
        nbytes, tensor_nbytes = self._sizes.measure(payload)
        self._log.count_sent(len(dsts) * nbytes, len(dsts) * tensor_nbytes)
        start = self.now
        ends = self._carry(tag, nbytes, np.full(len(dsts), start), is_push=False)
        self._log_spans([("transfer", start, float(ends.max()))])
        self.replies.put(tag, (snapshot(payload), start, ends))

    def _carry(self, tag: str, nbytes: int, starts: Floats, *, is_push: bool) -> Floats:
        """Simulate a message from or to each worker, and return the arrivals [s]."""
        wire.check_tag(tag)
        if starts.min() < self.now:
            raise EngineNotApplicable("topology (some workers push while others still wait for the model)")
        ends = self._network.carry_all(starts, nbytes, is_push=is_push)
        self._cluster.timeline.add_messages(
            tag, self._uplinks if is_push else self._uplinks[::-1], starts, ends, nbytes
        )
        return ends

    def _run_calls(self, calls: Sequence[TimedCall], ready: Floats) -> list[_Span]:
        """Return the spans of a queue that makes the calls once from each of the ascending times `ready` on [s]."""
        if not calls:
            return []
        backlog = sum(call.seconds for call in calls) * np.arange(len(ready), dtype=float)
        starts: Floats = np.maximum.accumulate(np.maximum(ready, self._now) - backlog) + backlog
        spans: list[_Span] = []
        for activity, name, seconds in calls:
            ends = starts + seconds
            self._cluster.timeline.add(activity, name, np.full(len(ready), self.rank), starts, ends)
            spans += [(activity, start, end) for start, end in zip(starts.tolist(), ends.tolist(), strict=True)]
            starts = ends
        return spans

    def _log_spans(self, spans: Sequence[_Span]) -> None:
        """Advance the server's time through spans, which may overlap."""
        edges = [(start, False, activity) for activity, start, _ in spans]
        edges += [(end, True, activity) for activity, _, end in spans]
        for time, is_end, activity in sorted(edges):
            self._now = time
            (self._log.leave if is_end else self._log.enter)(activity)

    # --- steps ------------------------------------------------------------------------------------------------

    def record(self, **values: Any) -> None:
        self._log.record(values)

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        self._log.close_step(step)
        return bool(await self._verdicts.take(str(step)))

    def follow_workers(self, step: int, times: Floats, tensors: Row, *, continues: bool) -> None:
        """End the step that the workers have ended at `times` [s]; `tensors` are the server's recorded values."""
        if self._log.step != step + 1 or self.now != times.max() or self._pushes or self.replies:
            raise EngineNotApplicable("strategy (its steps do not end with the server's replies)")
        table = self._log.rows[-1] | tensors | {"rank": np.array([self.rank]), "step": np.array([step])}
        if self._cluster.experiment.keeps_rows(self.rank):
            self._cluster.counters.log.tables.append(table)
        else:
            self.last_tables = [table]
        self._verdicts.put(str(step), continues)

    def report(self) -> RankReport:
        """Return the server's report, without events and with only the last row."""
        return self._log.report(contents_if_ready, "", 0)

    def link_results(self) -> tuple[list[LinkReport], list[LinkBin]]:
        """Return the totals and the time series of the links."""
        return self._network.link_stats.reports(self.now), self._network.link_stats.bins(self.now)
