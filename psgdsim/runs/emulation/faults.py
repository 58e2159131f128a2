"""The faults of an emulated run: ranks crash, freeze and rejoin when the scenario says so."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Any

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.base.log import logger
from psgdsim.base.system import signals
from psgdsim.real.control import emulation, messages
from psgdsim.real.coordinator.members import Left, Member, Said
from psgdsim.real.coordinator.supervisor import Comeback, Outage, Supervisor
from psgdsim.runs.emulation.cluster import SimulatedCluster
from psgdsim.runs.emulation.pacer import Pacer


class FaultInjector(Supervisor):
    """A supervisor that also carries out the scenario's faults; the other arguments are those of `Supervisor`.

    Attributes:
        killed: the members that were told to crash and are not known to be lost yet.
    """

    def __init__(self, cluster: SimulatedCluster, pacer: Pacer, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._cluster, self._pacer = cluster, pacer
        self.killed: dict[Member, emulation.Crash] = {}
        self._has_struck = False
        self._down: set[int] = set()
        self._frozen: dict[Member, emulation.Freeze] = {}
        self._parted: dict[int, list[messages.Emulated]] = {}  # for ranks that are not ready to receive it
        self._early: dict[int, Said] = {}  # ranks that are ready before they are due back
        self._due_back: dict[int, float] = {}  # ranks that are due back but not ready yet

    def deliver(self, rank: int, notice: emulation.Notice, due: float) -> None:
        """Pass a notice of the cluster to a rank, unless that rank is down."""
        member = self.membership.workers[rank]
        is_up = not (member.is_lost or member.is_returning or member in self.killed)
        self._has_struck |= isinstance(notice, emulation.Crash | emulation.Freeze)
        if is_up and isinstance(notice, emulation.Parted) and self.membership.workers[notice.peer].is_server:
            member.peer_silence = self.membership.layout.settings.heartbeat_timeout  # its sockets have not noticed
        match notice:
            case emulation.Restart():
                self._let_return(rank)
            case emulation.Freeze() if is_up:
                self._frozen[member] = notice
                self._processes.kill(rank, signals.SUSPEND)
            case emulation.Thaw():
                self._thaw(member)
            case emulation.Crash():
                self._crash(member, notice, due, is_up=is_up)
            case _ if is_up or isinstance(notice, emulation.Arrived):
                member.channel.post(messages.Emulated(notice, due))
            case emulation.Parted():
                self._parted.setdefault(rank, []).append(messages.Emulated(notice, due))

    def _crash(self, member: Member, crash: emulation.Crash, due: float, *, is_up: bool) -> None:
        logger.info(f"{member.name}: {crash.cause}")
        self._down.add(member.rank)
        self._due_back.pop(member.rank, None)
        self._parted.pop(member.rank, None)
        if is_up:
            self.killed[member] = crash
            member.channel.post(messages.Emulated(crash, due))
        is_final = not (is_up or crash.returns)  # a further fault has made its outage permanent
        if is_final:
            self.killed[member] = crash
            self._early.pop(member.rank, None)
        if self._frozen.pop(member, None) is not None or is_final:
            self._processes.kill(member.rank)

    def _thaw(self, member: Member) -> None:
        if self._frozen.pop(member, None) is not None:
            self._processes.kill(member.rank, signals.RESUME)
        elif member.rank in self._down:  # its heartbeats have timed out just before
            self._let_return(member.rank)

    def outage(self, now: float) -> Outage | None:
        """Return when the scenario's faults leave enough ranks up again, if they have taken any down."""
        layout, cluster = self.membership.layout, self._cluster
        if not self._has_struck:
            return None
        self._pacer.hold()
        late = {rank for fault in cluster.experiment.faults for rank in fault.latecomers}
        workers = self.membership.workers
        here = [rank for rank, member in workers.items() if member.rows or member.former_rows or rank not in late]
        num = min(layout.min_workers or layout.num_ranks, len(layout.groups.whole(here)))
        return Outage(cluster.run_until_up(now, num, here, layout.settings.join_timeout), cluster.down)

    def evict(self, member: Member, peer: int) -> None:
        """Let the cluster stop a rank, and start it again when the cut has ended."""
        self._pacer.receive(member.rank, emulation.Evicted(peer), time.perf_counter())

    @property
    def can_replace(self) -> bool:
        """Whether a new process may replace a lost rank; planned restarts do not count towards `real.restarts`."""
        return self.membership.on_return is not None

    def recover(self, left: Left, *, is_needed: bool) -> Comeback:
        """Restart a rank immediately after a planned crash, so that its process is ready when it is due back."""
        crash = self.killed.pop(left.member, None)
        if (freeze := self._frozen.pop(left.member, None)) is not None:
            crash = emulation.Crash(left.cause, freeze.returns)
            self._down.add(left.member.rank)
        if crash is None:
            return super().recover(left, is_needed=is_needed)
        if crash.returns:
            if is_needed:
                self.membership.wait_for_replacement(left)
            self._processes.restart(left.member.rank)
        elif is_needed:
            raise Left(left.member, crash.cause).unexpected()
        return Comeback(crash.returns, crash.at_step)

    async def next(self) -> Said | Left:
        """Return the next event; a restarted rank's `Ready` is held back until the scenario lets it rejoin."""
        while True:
            event = await super().next()
            rank, message = event.member.rank, event.message if isinstance(event, Said) else None
            if isinstance(message, messages.Ask) and not message.request.view and event.member in self.killed:
                continue  # it is down at the start of this attempt, and must not become a member
            if isinstance(message, messages.Finished):
                self._cluster.finish(rank)
            if not (isinstance(event, Said) and isinstance(message, messages.Ready)):
                return event
            if rank in self._due_back:
                late = self._pacer.now - self._due_back.pop(rank)
                self.membership.warnings.append(
                    Diagnostic(
                        "emulation-differs",
                        f"{event.member.name} came back {late:.2g} s late: its process took longer to start",
                    )
                )
            if rank not in self._down:
                for parted in self._parted.pop(rank, []):
                    event.member.channel.post(parted)
                return event
            self._early[rank] = event

    def _let_return(self, rank: int) -> None:
        self._down.discard(rank)
        if rank in self._early:
            self.membership.events.put_nowait(self._early.pop(rank))
        else:
            self._due_back[rank] = self._pacer.now

    async def dismiss(self, late: Iterable[Member]) -> None:
        """End training, and warn about ranks that should have rejoined by now."""
        for member in list(self._frozen):
            self._thaw(member)
        for rank in self._due_back:
            name = self.membership.layout.name(rank)
            self.membership.warnings.append(
                Diagnostic(
                    "emulation-differs", f"{name} did not come back: the run ended before its process had started"
                )
            )
        await super().dismiss(late)
