"""A synchronous server on the group clock. Its messages are simulated one by one, because they are few."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NoReturn

import numpy as np

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.grouping import group_pairs
from psgdsim.base.io.row_file import Row
from psgdsim.base.types import Params, Payload, PyTree
from psgdsim.core import wire
from psgdsim.core.node import Kernel, Message, Take, snapshot
from psgdsim.core.trace import LinkBin, LinkReport, RankLog, RankReport
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.disturbances.cluster import SimCluster
from psgdsim.sim.disturbances.link_changes import LinkConditions
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.kernel_shapes import result_shapes
from psgdsim.sim.network.max_min import Floats, Ints
from psgdsim.sim.node.lock_step import LockStepChannel, LockStepNode, refuse_message
from psgdsim.sim.ranks.frame_sizes import FrameSizeCache
from psgdsim.sim.ranks.kernel_times import KernelTimes
from psgdsim.sim.recovery.column_log import StepTable
from psgdsim.sim.values.handles import contents_if_ready

# ruff: noqa: D102, ARG002 - `Node` documents the methods


def _decline_outage(*_: object) -> NoReturn:
    raise EngineNotApplicable("changes")


class GroupServerNode(LockStepNode):
    """The server, whose time is that of its network. All pushes must arrive before the replies leave, and vice versa.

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
        self._env = VirtualClock()
        self._log = RankLog(self.rank, lambda: self._env.now, max_events=0, keeps_rows=False)
        self._kernel_times = KernelTimes.for_rank(experiment, cluster.topology, self.rank)
        self._sizes = FrameSizeCache()
        self._links = SimCluster(experiment, self._env, [], lambda *_: None, lambda: None)
        self._links.conditions = LinkConditions(self._links.network, _decline_outage, _decline_outage)
        self._links.start()
        self._hosts = np.array([self._links.topology.host_of(rank) for rank in range(experiment.num_ranks)])
        self._uplinks = np.arange(self.world_size), np.full(self.world_size, self.rank)
        self.last_tables: list[StepTable] = []

    @property
    def now(self) -> float:
        return self._env.now

    @property
    def sent_nbytes(self) -> int:
        """The bytes that the server has sent so far."""
        return self._log.sent_nbytes

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        if not self._kernel_times.is_free(kernel):
            raise EngineNotApplicable("codec" if kernel.kind == "codec" else "server_rate")
        return result_shapes(self._cluster.shapes, kernel, arguments)

    async def read(self, value: PyTree) -> Any:
        return self._cluster.shapes.read(value)

    # --- messages ---------------------------------------------------------------------------------------------

    def push(self, payload: Payload, tag: str, starts: Floats) -> Floats:
        """Carry the messages that the workers send at `starts`, and return their arrivals [s]."""
        sizes = self._sizes.measure(payload)
        self._cluster.counters.sent += sizes
        self._pushes.put(tag, snapshot(payload))
        return self._carry(tag, self._uplinks, sizes[0], starts)

    async def recv_each(self, srcs: Sequence[int], take: Take, *, tag: str) -> Sequence[Any]:
        self._expect_all_workers(srcs, tag)
        return [await take(Message(0, tag, await self._pushes.take(tag)))] * len(srcs)

    async def send_each(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        self._expect_all_workers(dsts, tag)
        if self._pushes or self.replies:  # the network has passed the server's own time
            refuse_message(tag)
        nbytes, tensor_nbytes = self._sizes.measure(payload)
        self._log.count_sent(len(dsts) * nbytes, len(dsts) * tensor_nbytes)
        start = self.now
        ends = self._carry(tag, self._uplinks[::-1], nbytes, np.full(len(dsts), start))
        self.replies.put(tag, (snapshot(payload), start, ends))

    def _carry(self, tag: str, pairs: tuple[Ints, Ints], nbytes: int, starts: Floats) -> Floats:
        """Simulate a message for each pair of a sender and a receiver, and return the arrivals [s]."""
        wire.check_tag(tag)
        if starts.min() < self.now:
            raise EngineNotApplicable("topology (some workers push while others still wait for the model)")
        srcs, dsts = (self._hosts[ranks].tolist() for ranks in pairs)
        arrivals: dict[int, float] = {}

        def send(batch: list[int]) -> None:
            def arrive(places: list[int]) -> None:
                for place in places:
                    arrivals[batch[place]] = self.now
                    self._log.leave("transfer")

            for _ in batch:
                self._log.enter("transfer")
            hosts = [srcs[i] for i in batch], [dsts[i] for i in batch]
            self._links.network.send_many(*hosts, [nbytes] * len(batch), arrive)

        for start, batch in group_pairs(zip(starts.tolist(), itertools.count())).items():
            self._env.call_at(start, partial(send, batch))
        self._run_while(lambda: len(arrivals) < len(srcs))
        ends = np.array([arrivals[i] for i in range(len(srcs))])
        self._cluster.timeline.add_messages(tag, pairs, starts, ends, nbytes)
        return ends

    def _run_while(self, condition: Callable[[], bool]) -> None:
        series = self._links.link_stats.series
        while condition():
            if (time := self._env.peek()) > series.edge:
                series.advance(time)
            self._env.step()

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
        return self._links.link_stats.reports(self.now), self._links.link_stats.bins(self.now)
