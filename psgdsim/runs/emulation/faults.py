"""The faults of an emulated run: ranks crash, freeze and rejoin when the scenario says so."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Any

from psgdsim.base.output.log import logger
from psgdsim.base.system import signals
from psgdsim.real.control import emulation, messages
from psgdsim.real.coordinator.members import Member, MemberLeft, MessageReceived
from psgdsim.real.coordinator.supervisor import RejoinDecision, ScheduledOutage, Supervisor
from psgdsim.runs.emulation.cluster import SimulatedCluster
from psgdsim.runs.emulation.pacer import RealTimePacer


class FaultInjector(Supervisor):
    """A supervisor that also injects the scenario's faults; see `Supervisor` for the other arguments.

    Attributes:
        killed: the members that were told to crash and are not known to be lost yet.
    """

    def __init__(self, cluster: SimulatedCluster, pacer: RealTimePacer, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._cluster, self._pacer = cluster, pacer
        self.killed: dict[Member, emulation.CrashRank] = {}
        self._has_injected = False
        self._down: set[int] = set()
        self._frozen: dict[Member, emulation.FreezeRank] = {}
        self._pending_disconnects: dict[int, list[messages.EmulationMessage]] = {}  # for ranks that are not ready
        self._ready_early: dict[int, MessageReceived] = {}  # ranks that are ready before they are due back
        self._due_back: dict[int, float] = {}  # ranks that are due back but not ready yet

    def deliver(self, rank: int, notice: emulation.Notice, due: float) -> None:
        """Pass a notice of the cluster to a rank, unless that rank is down."""
        member = self.membership.workers[rank]
        is_up = not (member.is_lost or member.is_rejoining or member in self.killed)
        self._has_injected |= isinstance(notice, emulation.CrashRank | emulation.FreezeRank)
        if is_up and isinstance(notice, emulation.PeerPartitioned) and self.membership.workers[notice.peer].is_server:
            member.peer_silence = self.membership.layout.settings.heartbeat_timeout  # its sockets have not noticed
        match notice:
            case emulation.RestartRank():
                self._allow_rejoin(rank)
            case emulation.FreezeRank() if is_up:
                self._frozen[member] = notice
                self._processes.kill(rank, signals.SUSPEND)
            case emulation.ThawRank():
                self._thaw(member)
            case emulation.CrashRank():
                self._crash(member, notice, due, is_up=is_up)
            case _ if is_up or isinstance(notice, emulation.FrameArrived):
                member.channel.post(messages.EmulationMessage(notice, due))
            case emulation.PeerPartitioned():
                self._pending_disconnects.setdefault(rank, []).append(messages.EmulationMessage(notice, due))

    def _crash(self, member: Member, crash: emulation.CrashRank, due: float, *, is_up: bool) -> None:
        logger.info(f"{member.name}: {crash.cause}")
        self._down.add(member.rank)
        self._due_back.pop(member.rank, None)
        self._pending_disconnects.pop(member.rank, None)
        if is_up:
            self.killed[member] = crash
            member.channel.post(messages.EmulationMessage(crash, due))
        is_final = not (is_up or crash.returns)  # a further fault has made its outage permanent
        if is_final:
            self.killed[member] = crash
            self._ready_early.pop(member.rank, None)
        if self._frozen.pop(member, None) is not None or is_final:
            self._processes.kill(member.rank)

    def _thaw(self, member: Member) -> None:
        if self._frozen.pop(member, None) is not None:
            self._processes.kill(member.rank, signals.RESUME)
        elif member.rank in self._down:  # its heartbeats have timed out just before
            self._allow_rejoin(member.rank)

    def outage(self, now: float) -> ScheduledOutage | None:
        """Return when enough ranks are up again, or None if the scenario's faults have taken no rank down."""
        layout, cluster = self.membership.layout, self._cluster
        if not self._has_injected:
            return None
        self._pacer.hold()
        late = {rank for fault in cluster.experiment.faults for rank in fault.latecomers}
        workers = self.membership.workers
        here = [rank for rank, member in workers.items() if member.rows or member.former_rows or rank not in late]
        num = min(layout.min_workers or layout.num_ranks, len(layout.groups.in_complete_groups(here)))
        return ScheduledOutage(cluster.run_until_up(now, num, here, layout.settings.join_timeout), cluster.down_ranks)

    def evict(self, member: Member, peer: int) -> None:
        """Let the cluster stop a rank, and start it again when the cut has ended."""
        self._pacer.receive(member.rank, emulation.RankEvicted(peer), time.perf_counter())

    @property
    def can_replace(self) -> bool:
        """Whether a new process may replace a lost rank; planned restarts do not count towards `real.restarts`."""
        return self.membership.on_rejoin is not None

    def recover(self, left: MemberLeft, *, is_needed: bool) -> RejoinDecision:
        """Restart a rank immediately after a planned crash, so that the process is ready in time to rejoin."""
        crash = self.killed.pop(left.member, None)
        if (freeze := self._frozen.pop(left.member, None)) is not None:
            crash = emulation.CrashRank(left.cause, freeze.returns)
            self._down.add(left.member.rank)
        if crash is None:
            return super().recover(left, is_needed=is_needed)
        if crash.returns:
            if is_needed:
                self.membership.wait_for_replacement(left)
            self._processes.restart(left.member.rank)
        elif is_needed:
            raise MemberLeft(left.member, crash.cause).to_error()
        return RejoinDecision(crash.returns, crash.at_step)

    async def next_event(self) -> MessageReceived | MemberLeft:
        """Return the next event; a restarted rank's `ProcessReady` is held back until the scheduled rejoin."""
        while True:
            event = await super().next_event()
            rank, message = event.member.rank, event.message if isinstance(event, MessageReceived) else None
            if isinstance(message, messages.QuorumQuery) and not message.request.view and event.member in self.killed:
                continue  # it is down at the start of this attempt, and must not become a member
            if isinstance(message, messages.ProgramFinished):
                self._cluster.finished.add(rank)
            if not (isinstance(event, MessageReceived) and isinstance(message, messages.ProcessReady)):
                return event
            if rank in self._due_back:
                late = self._pacer.now - self._due_back.pop(rank)
                self.membership.warn(
                    "emulation-differs",
                    f"{event.member.name} came back {late:.2g} s late: its process took longer to start",
                )
            if rank not in self._down:
                for parted in self._pending_disconnects.pop(rank, []):
                    event.member.channel.post(parted)
                return event
            self._ready_early[rank] = event

    def _allow_rejoin(self, rank: int) -> None:
        self._down.discard(rank)
        if rank in self._ready_early:
            self.membership.events.put_nowait(self._ready_early.pop(rank))
        else:
            self._due_back[rank] = self._pacer.now

    async def dismiss_latecomers(self, late: Iterable[Member]) -> None:
        """End training, and warn about ranks that should have rejoined by now."""
        for member in list(self._frozen):
            self._thaw(member)
        for rank in self._due_back:
            name = self.membership.layout.name(rank)
            self.membership.warn(
                "emulation-differs", f"{name} did not come back: the run ended before its process had started"
            )
        await super().dismiss_latecomers(late)
