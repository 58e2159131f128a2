"""Failure handling: turn events into messages, tolerated losses or errors, and replace lost ranks."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import NamedTuple

from psgdsim.base.errors import RankFailed
from psgdsim.base.output.log import logger
from psgdsim.core.process_group import RecoveryAction, can_replace, choose_recovery
from psgdsim.real.control import messages
from psgdsim.real.coordinator import failures
from psgdsim.real.coordinator.launching import ProcessManager
from psgdsim.real.coordinator.members import (
    ABSENT_STAGE,
    ChildExited,
    CoordinatorEvent,
    Member,
    MemberJoined,
    MemberLeft,
    MessageReceived,
)
from psgdsim.real.coordinator.membership import Membership
from psgdsim.real.coordinator.proxy import ConnectionProxy
from psgdsim.real.launchers.launch import Child
from psgdsim.real.net.connection import ConnectionEnded


class RejoinDecision(NamedTuple):
    """Whether a lost process may be replaced, and the step of the rejoin, if fixed."""

    returns: bool
    at_step: int | None = None


class ScheduledOutage(NamedTuple):
    """The time at which the scenario's faults let a run restart [s], or infinity, and the ranks that are down then."""

    end: float
    down: frozenset[int]


class Supervisor:
    """Reads the events of a run, and handles heartbeats, failures and rejoining ranks.

    Args:
        processes: kills and restarts the ranks.
        proxies: connects the processes that cannot reach each other.
        on_heartbeat: called with the sender of each heartbeat.

    Attributes:
        membership: the processes that have joined.
        is_common_error: whether all workers have raised an error.
    """

    def __init__(
        self,
        membership: Membership,
        processes: ProcessManager,
        proxies: ConnectionProxy,
        on_heartbeat: Callable[[Member], None],
    ) -> None:
        self.membership = membership
        self._processes = processes
        self._proxies = proxies
        self._on_heartbeat = on_heartbeat
        self.is_common_error = False
        self._lost_members: list[Member] = []
        self._expected_exits: list[Child] = []  # processes whose loss is handled, so that their exit is no new failure
        self._postponed: set[int] = set()  # ranks whose machines were not back when the attempt began
        self._cut_off: set[int] = set()  # ranks that an outage has taken, and that are not started again yet

    async def next_event(self) -> MessageReceived | MemberLeft:
        """Return the next message other than a heartbeat, or the loss of an expendable rank.

        Raises:
            PsgdsimError: the run has failed, or a signal has arrived.
        """
        while True:
            event = await self.membership.next_event()
            if event is None:
                raise self._timeout_error()
            left = await self._handle_loss(event)
            if left is not None:
                return left
            await self.handle_event(event)
            if not isinstance(event, MessageReceived) or event.member.is_lost:
                continue
            if not isinstance(event.message, messages.Heartbeat | messages.PeerUnreachable):
                return event

    def _timeout_error(self) -> RankFailed:
        left = next(iter(self.membership.awaited.values()))
        limit = f"{self.membership.layout.settings.join_timeout:g} s (real.join_timeout)"
        return MemberLeft(left.member, f"{left.cause}; no process has replaced it within {limit}").to_error()

    async def _handle_loss(self, event: CoordinatorEvent) -> MemberLeft | None:
        """If an event means a new loss of an expendable rank, remove the rank and return the loss."""
        membership = self.membership
        if isinstance(event, ChildExited):
            former = membership.workers.get(event.child.number)
            if event.child in self._expected_exits or former is None:
                return None
            if former.is_lost:  # its replacement has exited before joining
                self._expected_exits.append(event.child)
                logger.log(membership.layout.log_level, f"{former.name} has not started: {event.child.fate}")
                await self._check_for_outage(former)
                return MemberLeft(former, event.child.fate)
        present = membership.present
        left = await self._loss_from_error(event) or await failures.tolerable_loss(
            event, [member for member in present if member.rank in membership.expendable], present
        )
        if left is not None:
            await self._remove_member(left)
        return left

    async def _loss_from_error(self, event: CoordinatorEvent) -> MemberLeft | None:
        """Return the loss of an expendable worker that has raised an error, unless the others raise one too."""
        if not (
            isinstance(event, MessageReceived)
            and isinstance(event.message, messages.ProcessFailed)
            and event.member.failure
        ):
            return None
        membership, member = self.membership, event.member
        if member.rank not in membership.expendable or member not in membership.present:
            return None
        workers = [other for other in membership.present if not other.is_server]
        self.is_common_error = await failures.is_error_on_all_workers(member, workers, self._lost_members)
        return None if self.is_common_error else MemberLeft(member, f"{event.message.where}: {event.message.cause}")

    async def _remove_member(self, left: MemberLeft) -> None:
        member = left.member
        member.is_lost = True
        member.drop_parcels()
        self._lost_members.append(member)
        self._expect_exit(member.rank)
        self._proxies.forget_failures(member.rank)
        if left.is_orderly:
            logger.info(f"{member.name} has left after a notice (SIGTERM), after step {member.progress.step}")
            member.channel.post(messages.Shutdown())
            return
        level = logging.INFO if member.failure else self.membership.layout.log_level
        logger.log(level, f"{member.name} is lost: {left.cause}; the run continues")
        if member.failure:
            member.channel.post(messages.Refused(f"the run continues without it: {left.cause}"))
        else:
            await self._check_for_outage(member)
        await member.channel.close()
        self._processes.kill(member.rank)

    async def _check_for_outage(self, member: Member) -> None:
        """Check whether a rank of a hosts file is lost to a network outage, before the process may be killed."""
        if self.membership.layout.ticket is None:
            return
        may_have_crashed = member.is_disconnected and not member.silence
        if await self._processes.is_cut_off(member.rank, failures.ROOT_CAUSE_TIMEOUT if may_have_crashed else 0.0):
            self._cut_off.add(member.rank)

    def _expect_exit(self, rank: int) -> None:
        self._expected_exits += [child for child in self._processes.children if child.number == rank]

    async def handle_startup_loss(self, event: ChildExited | MemberLeft) -> None:
        """Handle the end of a process during the rendezvous, which an elastic run survives if a worker is left.

        Raises:
            PsgdsimError: the run does not survive the loss.
        """
        membership = self.membership
        rank = event.child.number if isinstance(event, ChildExited) else event.member.rank
        is_last = len(membership.state.lost) + 1 >= membership.layout.world_size
        if rank not in membership.expendable or is_last or self._is_already_lost(event):
            await self.handle_event(event)
        elif rank in membership.workers:
            await self._handle_loss(event)
        elif isinstance(event, ChildExited):
            logger.info(f"{event.child.name} is lost: {event.child.fate}; the run continues")
            self.start_without(rank)

    def start_without(self, rank: int) -> None:
        """Let the run start without a worker that has not joined."""
        if self._processes.awaits_login(rank):
            self._postponed.add(rank)
        self.membership.mark_absent(rank)
        self._expect_exit(rank)
        self._processes.kill(rank)

    async def handle_event(self, event: CoordinatorEvent) -> None:
        """Handle an event other than a tolerated loss; raise the corresponding error, if any."""
        membership = self.membership
        if isinstance(event, MessageReceived) and isinstance(event.message, messages.Heartbeat):
            self._on_heartbeat(event.member)
        elif isinstance(event, MemberJoined) and event.member.incarnation > 1 and membership.on_rejoin is not None:
            membership.awaited.pop(event.member.rank, None)
            membership.on_rejoin(event.member)
        elif isinstance(event, MessageReceived) and isinstance(event.message, messages.PeerUnreachable):
            if not event.member.is_lost and event.message.peer not in membership.state.lost:
                self._proxies.on_unreachable(event.member.rank, event.message)
        elif failures.root_cause_weight(event) > 0 and not self._is_already_lost(event):
            raise await failures.find_root_cause(event, membership.events, self._is_already_lost, membership.members)

    def _is_already_lost(self, event: CoordinatorEvent) -> bool:
        """Return whether an event is about a rank that is already lost."""
        if isinstance(event, ChildExited):
            return event.child in self._expected_exits or event.child.number in self.membership.state.lost
        return isinstance(event, MemberLeft | MessageReceived) and event.member.is_lost

    @property
    def can_replace(self) -> bool:
        """Whether a new process may replace a lost rank."""
        layout = self.membership.layout
        logs_in_again = layout.ticket is not None and bool(layout.placement)
        return logs_in_again or can_replace(self.membership.state)

    @property
    def lacks_machines(self) -> bool:
        """Whether the run cannot start without the machines whose logins have failed."""
        layout = self.membership.layout
        reachable = [rank for rank in range(layout.num_ranks) if not self._processes.has_login_failed(rank)]
        return layout.num_lacking(reachable) > 0

    def outage(self, _now: float) -> ScheduledOutage | None:
        """Return when a run can restart, if the scenario's faults caused the failure at the given time [s]."""
        return None

    def evict(self, member: Member, peer: int) -> None:
        """Treat a rank that cannot reach a peer as lost."""
        self.membership.events.put_nowait(MemberLeft(member, f"it cannot reach {self.membership.layout.name(peer)}"))

    def recover(self, left: MemberLeft, *, is_needed: bool) -> RejoinDecision:
        """Restart a lost rank if that is allowed, or invite a replacement that is started by hand.

        Args:
            left: the loss.
            is_needed: whether the run waits for the rank.

        Raises:
            RankFailed: the run needs the rank, and no replacement is possible.
        """
        membership, member = self.membership, left.member
        if member.rank in self._postponed:  # it has not run yet, so this is no restart
            self._postponed.remove(member.rank)
            self._processes.restart(member.rank)
            return RejoinDecision(returns=True)
        state = membership.state
        if self._processes.has_login_failed(member.rank):  # the restarts are kept for ranks that can use them
            state = replace(state, restarts_left=0)
        decision = choose_recovery(state, member.rank, is_needed=is_needed, is_cut_off=member.rank in self._cut_off)
        self._cut_off.discard(member.rank)
        if decision is RecoveryAction.FAIL:
            raise left.to_error()
        if decision is RecoveryAction.INVITE and member.stage != ABSENT_STAGE and not left.is_orderly:
            logger.info(f"{member.name} is lost; the next worker that joins takes its place")
        elif decision is RecoveryAction.RECONNECT:
            logger.info(f"{member.name} is cut off, and starts again when its machine answers")
            self._processes.restart(member.rank)
        elif decision is RecoveryAction.RESTART:
            membership.num_restarts += 1
            logger.info(f"{member.name} is lost, and started again; restarts left: {membership.state.restarts_left}")
            self._processes.restart(member.rank)
        if is_needed:
            membership.wait_for_replacement(left)
        return RejoinDecision(decision is not RecoveryAction.DROP)

    async def dismiss_latecomers(self, late: Iterable[Member]) -> None:
        """Accept no more replacements after training, and shut down the processes that joined too late."""
        self.membership.on_rejoin = None
        for member in late:
            member.is_lost = True
            with contextlib.suppress(ConnectionEnded):
                await member.channel.send(messages.Shutdown())
            await member.channel.close()
