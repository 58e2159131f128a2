"""The process of a single rank, which computes, waits, freezes, crashes and restarts."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import simpy

from psgdsim.base.errors import RankFailed
from psgdsim.base.types import Params, PyTree
from psgdsim.core.node import Node
from psgdsim.sim.disturbances.cluster import SimCluster
from psgdsim.sim.ranks.coroutines import SimJob, wait
from psgdsim.sim.ranks.cpu import SimCpu
from psgdsim.sim.ranks.inbox import OrderedInbox
from psgdsim.sim.ranks.kernel_times import KernelTimes


class RankProcess(Node):
    """The state of one rank that faults, restarts, shortcuts and skips act on; `SimNode` adds a program's operations.

    Attributes:
        log: the rank's log.
        models: the models at the last checkpoint.
        step: the last step that ended.
        incarnation: the number of processes that the rank has had.
        is_up: whether the process is alive.
        is_returning: whether the rank is down, but will be up again.
        fate: why the rank is down.
        host: the index of the rank's host.
        times: the durations of the rank's kernels.
        processor: the rank's CPU.
        mailbox: the received messages.
        jobs: the coroutines that the program has spawned, and that still run.
        thaw: the event that fires when the current freeze ends; None if the rank is not frozen.
        restored: the state that the program continues from after a restart; None for the initial state.
    """

    def __init__(self, cluster: SimCluster, rank: int) -> None:
        experiment = cluster.experiment
        env = cluster.env
        # The log reads the clock at every event, and this is faster than a lambda.
        self.log = experiment.start_log(rank, partial(getattr, env, "now"), cluster.timeline_budget)
        self.rank = rank
        self.world_size = experiment.world_size
        self.num_servers = experiment.strategy.num_servers
        self.models: Sequence[Params] = ()
        self.step = 0
        self.incarnation = 1
        self.is_up = True
        self.is_returning = False
        self.fate = ""
        self.host = cluster.topology.host_of(rank)
        self.times = KernelTimes(experiment, cluster.topology, rank)
        self.processor = SimCpu(env, self.times)
        self.mailbox = OrderedInbox(env, rank)
        self.jobs: dict[SimJob, None] = {}
        self.thaw: simpy.Event | None = None
        self.restored: PyTree = None
        self._env = env
        self._num_alarms = 0

    @property
    def now(self) -> float:
        """The virtual time [s]."""
        return self._env.now

    @property
    def is_restarted(self) -> bool:
        """Whether the node's program has crashed and restarted."""
        return self.incarnation > 1

    @property
    def is_idle(self) -> bool:
        """Whether the rank is blocked until a message arrives or the other ranks reach a barrier."""
        if self._num_alarms or self.mailbox.has_timeouts:
            return False
        return self.log.is_only_waiting or (self.log.is_at_rest and bool(self.mailbox.waiters))

    async def sleep_until(self, alarm: simpy.Event) -> None:
        """Wait for an event that comes without any other rank, so that the wait is never part of a deadlock."""
        self._num_alarms += 1
        try:
            await wait(alarm)
        finally:
            self._num_alarms -= 1

    async def sleep(self, seconds: float) -> None:
        """Let virtual time pass."""
        await self.sleep_until(self._env.timeout(seconds))

    async def pause(self, seconds: float, name: str) -> None:
        """Let time pass, under a name on the timeline."""
        if not seconds:
            return
        start = self.now
        await self.sleep(seconds)
        self.log.add_event("pause", name, start)

    def end_jobs(self) -> None:
        """Cancel the jobs that the program has spawned, so that none outlives the program."""
        for job in list(self.jobs):
            job.cancel()

    def crash(self, cause: str) -> None:
        """Discard all in-memory state; the program has already been stopped."""
        self.is_up = False
        self.fate = cause
        self.thaw = None
        self.end_jobs()
        self.processor.stop()
        self.mailbox = OrderedInbox(self._env, self.rank)

    def restart(self) -> None:
        """Reset the rank to its initial state, except for the log."""
        self.is_up = True
        self.is_returning = False
        self.fate = ""
        self.incarnation += 1
        self.models = ()
        self.begin_after(0, None)

    def begin_after(self, step: int, state: PyTree) -> None:
        """Let the program continue from `state`, after `step`."""
        self.step = step
        self.log.step = step + 1
        self.restored = state

    def loss(self, remark: str = "") -> RankFailed:
        """Return the error of a run that cannot continue without this rank; `remark` follows `fate`."""
        return RankFailed(f"rank {self.rank}", f"step {self.log.step}", self.fate + remark)
