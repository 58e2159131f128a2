"""The simulated cluster behind an emulated run, mirroring the actions that the real ranks report."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from typing import Any, cast

import numpy as np

from psgdsim.base.errors import PeerLost
from psgdsim.core.node import Job, Kernel, Message, Node
from psgdsim.core.task import Task
from psgdsim.core.views.groups import RankGroups
from psgdsim.real.control import emulation
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.network.reply_turns import reply_turns
from psgdsim.sim.node.programs import ProgramSupervisor
from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.simulation import Simulation
from psgdsim.strategies.base import Strategy

OnNotice = Callable[[int, emulation.Notice, float], None]
"""A callback that receives the destination rank, a notice, and the notice's due time [s]."""

_GROUP, _SINGLE = "group", "single"


async def _idle_program(node: Node, _task: Task) -> None:
    await node.recv(node.rank, tag="never")


class MirrorNode(SimNode):
    """A simulated rank whose payloads are byte counts and whose kernels only take time."""

    def __init__(self, cluster: SimulatedCluster, rank: int) -> None:
        super().__init__(cluster, rank)
        self._cluster = cluster
        self._computation: Job | None = None

    def frame_sizes(self, payload: Any) -> tuple[int, int]:
        """Return the frame and payload sizes; `payload` is already a byte count."""
        return payload, payload

    def mirror(self, notice: emulation.Notice) -> None:
        """Mirror an action of the real rank."""
        match notice:
            case emulation.SendStarted():
                self.spawn(self._send(notice))
            case emulation.ComputeStarted(number, rows, share, continues):
                kernel = Kernel(
                    "", tuple, "gradient", lambda: rows, None if share is None else lambda: share, continues
                )
                self._computation = self.spawn(self._compute(number, kernel))
            case emulation.CodingStarted(number, nbytes, is_update):
                data = np.broadcast_to(np.uint8(0), nbytes)
                kernel = Kernel("", tuple, "update" if is_update else "codec")
                self._computation = self.spawn(self._compute(number, kernel, data))
            case emulation.ComputeCancelled() if self._computation is not None:
                self._computation.cancel()
            case emulation.RankEvicted(peer):
                self._cluster.faults.evict(self.rank, peer)
            case emulation.FaultStepStarted(step):
                self._cluster.begin_step(self.rank, step)

    async def _compute(self, number: int, kernel: Kernel, *arguments: Any) -> None:
        await self.compute(replace(kernel, forwards=()), *arguments)
        self._cluster.notify(self.rank, emulation.WorkDone(number))

    async def _send(self, sending: emulation.SendStarted) -> None:
        loss = ""
        try:
            if sending.is_group:
                await self.multicast(sending.dsts, sending.nbytes, tag=_GROUP)
            else:
                await self.send(sending.dsts[0], sending.nbytes, tag=_SINGLE)
        except PeerLost as error:
            loss = error.cause
        self._cluster.notify(self.rank, emulation.WorkDone(sending.number, loss))

    def lose(self, peer: int, cause: str) -> None:
        """Mark a peer as lost, and notify the real rank unless the peer crashed, which that rank detects itself."""
        super().lose(peer, cause)
        if self._cluster.nodes[peer].is_up:
            self._cluster.notify(self.rank, emulation.PeerPartitioned(peer, cause))


class _MirrorPrograms(ProgramSupervisor):
    """The idle programs of the mirror nodes; each simulated fault is passed on to the real rank."""

    _run: SimulatedCluster

    def is_running(self, rank: int) -> bool:
        return rank not in self._run.finished and super().is_running(rank)

    def crash(self, rank: int, cause: str, *, returns: bool, at_step: int | None = None) -> None:
        self._run.notify(rank, emulation.CrashRank(cause, returns, at_step))
        super().crash(rank, cause, returns=returns)

    def freeze(self, rank: int, *, returns: bool) -> None:
        self._run.notify(rank, emulation.FreezeRank(returns))
        super().freeze(rank, returns=returns)

    def thaw(self, rank: int) -> None:
        self._run.notify(rank, emulation.ThawRank())
        super().thaw(rank)

    def restart(self, rank: int) -> None:
        self._run.notify(rank, emulation.RestartRank())
        super().restart(rank)


class SimulatedCluster(Simulation):
    """An experiment's machines, links, changes and faults, without programs; the caller advances the clock.

    Args:
        step_faults: the time [s], rank and step of each step-triggered fault so far; the cluster appends to this
            list. After a restart, the listed faults occur at the recorded times, not when the ranks repeat the steps.

    Attributes:
        finished: the ranks whose real programs have ended; a finished rank no longer crashes.
    """

    programs_type = _MirrorPrograms

    def __init__(self, experiment: Experiment, step_faults: list[tuple[float, int, int]] | None = None) -> None:
        self._step_faults = [] if step_faults is None else step_faults
        elasticity = experiment.strategy.recovery.elasticity
        self._groups = RankGroups() if elasticity is None else elasticity.groups
        num_servers = experiment.strategy.num_servers
        strategy = Strategy(_idle_program, server=_idle_program if num_servers else None, num_servers=num_servers)
        # Only the real ranks have the kernels; they report a codec's time as the bytes that the memory moves in it.
        device = experiment.codec_device
        rate = experiment.codec_rate if device is None else device.memory_bandwidth
        scenario = experiment.scenario.model_copy(update={"trace": "off", "checkpoint": None, "codec_rate": rate})
        idle = replace(experiment, scenario=scenario, strategy=strategy, resumed=None)
        super().__init__(idle, make_node=lambda _, rank: MirrorNode(self, rank))
        self._listener: OnNotice = lambda _rank, _notice, _due: None
        self.saving.policy.absence_known_at = None  # only the real coordinator restarts a run
        self.faults.takes_workers_back = experiment.server_takes_workers_back  # the idle strategy does not say so
        self.cluster.transport.turns = reply_turns(experiment, self.cluster.physical, self.cluster.network.bandwidths)
        self.finished: set[int] = set()

    def notify(self, rank: int, notice: emulation.Notice) -> None:
        """Pass a notice to a real rank."""
        self._listener(rank, notice, self.env.now)

    def start(self, on_notice: OnNotice, at: float = 0.0) -> None:
        """Start at time `at` [s]; earlier faults are reported only if still active."""
        if not at:
            self._listener = on_notice
        self.begin()
        for time, rank, step in self._step_faults:
            self.env.call_at(min(time, at), partial(self.faults.begin_step, rank, step))
        if at:
            self.advance(at)
            self._listener = on_notice
            self._resume()

    def _resume(self) -> None:
        """Connect the new processes of a resumed run, and stop the ranks that should be down or frozen."""
        for node in self.nodes:
            if node.is_up:
                self.cluster.transport.restart(node.rank)
            if not node.is_up:
                self.notify(node.rank, emulation.CrashRank(node.fate, node.is_returning))
            elif node.thaw is not None:
                self.notify(node.rank, emulation.FreezeRank(returns=True))
        self.cluster.partitions.restart_timeouts()

    def begin_step(self, rank: int, step: int) -> None:
        """Trigger the faults that are due when a rank begins this step."""
        self._step_faults.append((float(self.env.now), rank, step))
        self.faults.begin_step(rank, step)

    def run_until_up(self, now: float, num: int, among: Collection[int], limit: float) -> float:
        """Run from `now` until `num` ranks in `among` are up; return that time, or infinity after `limit` [s]."""
        self._listener, end = lambda _rank, _notice, _due: None, now + limit
        while now <= end:
            next_time = self.advance(now)
            if len(self._groups.in_complete_groups(set(among) - self.down_ranks)) >= num:
                return now
            now = next_time
        return math.inf

    @property
    def down_ranks(self) -> frozenset[int]:
        """The ranks that have crashed or are frozen."""
        return frozenset(node.rank for node in self.nodes if not node.is_up or node.thaw is not None)

    def advance(self, until: float) -> float:
        """Process all events that are due by `until` [s]; return the time of the next event."""
        while self.env.peek() <= until:
            self.env.step()
        return float(self.env.peek())

    def receive(self, rank: int, notice: emulation.Notice, at: float) -> None:
        """Schedule a rank's action at time `at` [s], or at the time of the last event if that is later."""
        node = cast(MirrorNode, self.nodes[rank])
        self.env.call_at(at, lambda: node.mirror(notice) if node.is_up else None)
        self.advance(at)  # immediately, so that no later notice of the rank can precede it

    def bandwidths(self) -> list[float]:
        """Return the capacity of each link now [bit/s]."""
        return list(self.cluster.network.bandwidths)

    def deliver(self, dst: int, message: Message) -> None:
        """Notify a rank of a message, and of the messages that overtook it."""
        super().deliver(dst, message)
        while self.nodes[dst].mailbox.take(message.src, message.tag) is not None:
            self.notify(dst, emulation.FrameArrived(message.src, message.tag == _GROUP))
