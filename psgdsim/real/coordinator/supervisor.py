"""Failure handling: turn events into messages, tolerated losses or errors, and replace lost ranks."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import NamedTuple

from psgdsim.base.errors import RankFailed
from psgdsim.base.log import logger
from psgdsim.core.process_group import Recovery, can_replace, recovery
from psgdsim.real.control import messages
from psgdsim.real.coordinator.failures import ROOT_CAUSE_TIMEOUT, find_reason, is_common, loss, weight
from psgdsim.real.coordinator.launching import ProcessManager
from psgdsim.real.coordinator.members import ABSENT, Event, Exited, Joined, Left, Member, Said
from psgdsim.real.coordinator.membership import Membership
from psgdsim.real.coordinator.proxy import Proxies
from psgdsim.real.launchers.launch import Child
from psgdsim.real.net.connection import ConnectionEnded


class Comeback(NamedTuple):
    """Whether a process may replace a lost one, and the step at which it is due, if that is fixed."""

    returns: bool
    at_step: int | None = None


class Outage(NamedTuple):
    """The time at which the scenario's faults let a run restart [s], or infinity, and the ranks that are down then."""

    end: float
    down: frozenset[int]


class Supervisor:
    """Reads the events of a run, and handles those about heartbeats, failures and rejoining ranks.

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
        proxies: Proxies,
        on_heartbeat: Callable[[Member], None],
    ) -> None:
        self.membership = membership
        self._processes = processes
        self._proxies = proxies
        self._on_heartbeat = on_heartbeat
        self.is_common_error = False
        self._former: list[Member] = []
        self._written_off: list[Child] = []  # processes whose loss is handled, so that their exit is no new failure
        self._postponed: set[int] = set()  # ranks whose machines were not back when the attempt began
        self._cut_off: set[int] = set()  # ranks that an outage has taken, and that are not started again yet

    async def next(self) -> Said | Left:
        """Return the next message other than a heartbeat, or the loss of an expendable rank.

        Raises:
            PsgdsimError: the run has failed, or a signal has arrived.
        """
        while True:
            event = await self.membership.next_event()
            if event is None:
                raise self._timeout_error()
            left = await self._lose(event)
            if left is not None:
                return left
            await self.check(event)
            if not isinstance(event, Said) or event.member.is_lost:
                continue
            if not isinstance(event.message, messages.Heartbeat | messages.Unreached):
                return event

    def _timeout_error(self) -> RankFailed:
        left = next(iter(self.membership.awaited.values()))
        limit = f"{self.membership.layout.settings.join_timeout:g} s (real.join_timeout)"
        cause = f"{left.cause}; no process has replaced it within {limit}"
        return RankFailed(left.member.name, left.member.where, cause)

    async def _lose(self, event: Event) -> Left | None:
        """If an event means a new loss of an expendable rank, remove the rank and return the loss."""
        membership = self.membership
        if isinstance(event, Exited):
            former = membership.workers.get(event.child.number)
            if event.child in self._written_off or former is None:
                return None
            if former.is_lost:  # its replacement has exited before joining
                self._written_off.append(event.child)
                logger.log(membership.layout.log_level, f"{former.name} has not started: {event.child.fate}")
                await self._note_outage(former)
                return Left(former, event.child.fate)
        present = membership.present
        left = await self._own_error(event) or await loss(
            event, [member for member in present if member.rank in membership.expendable], present
        )
        if left is not None:
            await self._remove(left)
        return left

    async def _own_error(self, event: Event) -> Left | None:
        """Return the loss of an expendable worker that has raised an error, unless the others raise one too."""
        if not (isinstance(event, Said) and isinstance(event.message, messages.Failed) and event.member.failure):
            return None
        membership, member = self.membership, event.member
        if member.rank not in membership.expendable or member not in membership.present:
            return None
        workers = [each for each in membership.present if not each.is_server]
        self.is_common_error = await is_common(member, workers, self._former)
        return None if self.is_common_error else Left(member, f"{event.message.where}: {event.message.cause}")

    async def _remove(self, left: Left) -> None:
        member = left.member
        member.is_lost = True
        member.drop_parcels()
        self._former.append(member)
        self._write_off(member.rank)
        self._proxies.forget(member.rank)
        if left.is_orderly:
            logger.info(f"{member.name} has left after a notice (SIGTERM), after step {member.progress.step}")
            member.channel.post(messages.Shutdown())
            return
        level = logging.INFO if member.failure else self.membership.layout.log_level
        logger.log(level, f"{member.name} is lost: {left.cause}; the run continues")
        if member.failure:
            member.channel.post(messages.Refused(f"the run continues without it: {left.cause}"))
        else:
            await self._note_outage(member)
        await member.channel.close()
        self._processes.kill(member.rank)

    async def _note_outage(self, member: Member) -> None:
        """Find out whether a rank of a hosts file is lost to the network; afterwards, its process may be killed."""
        if self.membership.layout.ticket is None:
            return
        may_have_crashed = member.is_gone and not member.silence
        if await self._processes.is_cut_off(member.rank, ROOT_CAUSE_TIMEOUT if may_have_crashed else 0.0):
            self._cut_off.add(member.rank)

    def _write_off(self, rank: int) -> None:
        self._written_off += [child for child in self._processes.children if child.number == rank]

    async def lose_at_start(self, event: Exited | Left) -> None:
        """Handle the end of a process during the rendezvous, which an elastic run survives if a worker is left.

        Raises:
            PsgdsimError: the run does not survive it.
        """
        membership = self.membership
        rank = event.child.number if isinstance(event, Exited) else event.member.rank
        is_last = len(membership.state.lost) + 1 >= membership.layout.world_size
        if rank not in membership.expendable or is_last or self._is_known(event):
            await self.check(event)
        elif rank in membership.workers:
            await self._lose(event)
        elif isinstance(event, Exited):
            logger.info(f"{event.child.name} is lost: {event.child.fate}; the run continues")
            self.give_up(rank)

    def give_up(self, rank: int) -> None:
        """Let the run start without a worker that has not joined."""
        if self._processes.is_awaited(rank):
            self._postponed.add(rank)
        self.membership.mark_absent(rank)
        self._write_off(rank)
        self._processes.kill(rank)

    async def check(self, event: Event) -> None:
        """Handle an event that is no tolerated loss; raise the error that it means, if any."""
        membership = self.membership
        if isinstance(event, Said) and isinstance(event.message, messages.Heartbeat):
            self._on_heartbeat(event.member)
        elif isinstance(event, Joined) and event.member.incarnation > 1 and membership.on_return is not None:
            membership.awaited.pop(event.member.rank, None)
            membership.on_return(event.member)
        elif isinstance(event, Said) and isinstance(event.message, messages.Unreached):
            if not event.member.is_lost and event.message.peer not in membership.state.lost:
                self._proxies.on_unreached(event.member.rank, event.message)
        elif weight(event) > 0 and not self._is_known(event):
            raise await find_reason(event, membership.events, self._is_known, membership.members)

    def _is_known(self, event: Event) -> bool:
        """Return whether an event is about a rank that is already lost."""
        if isinstance(event, Exited):
            return event.child in self._written_off or event.child.number in self.membership.state.lost
        return isinstance(event, Left | Said) and event.member.is_lost

    @property
    def can_replace(self) -> bool:
        """Whether a new process may replace a lost rank."""
        layout = self.membership.layout
        logs_in_again = layout.ticket is not None and bool(layout.placement)
        return logs_in_again or can_replace(self.membership.state)

    @property
    def lacks_machines(self) -> bool:
        """Whether the run cannot start without the machines that it has given up."""
        layout = self.membership.layout
        reachable = [rank for rank in range(layout.num_ranks) if not self._processes.is_given_up(rank)]
        return layout.num_lacking(reachable) > 0

    def outage(self, _now: float) -> Outage | None:
        """Return when a run that has failed at this time [s] can restart, if the scenario's faults have ended it."""
        return None

    def evict(self, member: Member, peer: int) -> None:
        """Treat a rank as lost, because it cannot reach a peer."""
        self.membership.events.put_nowait(Left(member, f"it cannot reach {self.membership.layout.name(peer)}"))

    def recover(self, left: Left, *, is_needed: bool) -> Comeback:
        """Restart a lost rank if that is allowed, or invite a replacement that is started by hand.

        Args:
            left: the loss.
            is_needed: whether the run waits for the rank.

        Raises:
            RankFailed: the run needs the rank, and it cannot be replaced.
        """
        membership, member = self.membership, left.member
        if member.rank in self._postponed:  # it has not run yet, so this is no restart
            self._postponed.remove(member.rank)
            self._processes.restart(member.rank)
            return Comeback(returns=True)
        state = membership.state
        if self._processes.is_given_up(member.rank):  # the restarts are kept for ranks that can use them
            state = replace(state, restarts_left=0)
        decision = recovery(state, member.rank, is_needed=is_needed, is_cut_off=member.rank in self._cut_off)
        self._cut_off.discard(member.rank)
        if decision is Recovery.FAIL:
            raise left.unexpected()
        if decision is Recovery.INVITE and member.stage != ABSENT and not left.is_orderly:
            logger.info(f"{member.name} is lost; the next worker that joins takes its place")
        elif decision is Recovery.RECONNECT:
            logger.info(f"{member.name} is cut off, and starts again when its machine answers")
            self._processes.restart(member.rank)
        elif decision is Recovery.RESTART:
            membership.num_restarts += 1
            logger.info(f"{member.name} is lost, and started again; restarts left: {membership.state.restarts_left}")
            self._processes.restart(member.rank)
        if is_needed:
            membership.wait_for_replacement(left)
        return Comeback(decision is not Recovery.DROP)

    async def dismiss(self, late: Iterable[Member]) -> None:
        """Accept no more replacements after training, and shut down those that have joined too late."""
        self.membership.on_return = None
        for member in late:
            member.is_lost = True
            with contextlib.suppress(ConnectionEnded):
                await member.channel.send(messages.Shutdown())
            await member.channel.close()
