"""The rendezvous: accept connections, assign ranks, and wait until enough processes have joined."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Callable
from typing import Final

import msgspec

from psgdsim.base.errors import PsgdsimError, RankFailed, format_list, format_value, name_hint
from psgdsim.base.output.log import logger
from psgdsim.core.views.rules import describe_ranks
from psgdsim.real.control import messages
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.coordinator import members
from psgdsim.real.coordinator.launching import ProcessManager
from psgdsim.real.coordinator.members import ChildExited, LaunchFinished, Member, MemberJoined, MemberLeft
from psgdsim.real.coordinator.membership import Membership
from psgdsim.real.coordinator.proxy import ConnectionProxy
from psgdsim.real.coordinator.supervisor import Supervisor
from psgdsim.real.launchers import launch
from psgdsim.real.net.connection import Connection, ConnectionEnded, cancel_tasks
from psgdsim.real.net.handshake import ConnectionRole, IdentityClaim
from psgdsim.real.net.tcp import format_address, is_loopback

LAST_CALL_TIMEOUT: Final = 5.0
"""How long an elastic run that has enough workers waits for the next one, so that all of one launch begin [s]."""


class Rendezvous:
    """Admits processes to a run: at start-up, and later as replacements for lost ranks."""

    def __init__(self, membership: Membership, proxies: ConnectionProxy) -> None:
        self._membership = membership
        self._layout = membership.layout
        self._proxies = proxies
        self._readers: dict[asyncio.Task[None], ControlChannel] = {}

    async def wait(self, processes: ProcessManager, supervisor: Supervisor, on_wait: Callable[[int], None]) -> None:
        """Wait until all processes have joined; an elastic run may start without some workers.

        Args:
            processes: starts the processes.
            supervisor: handles process failures.
            on_wait: called with the number of workers that the run still needs, when that may have changed.

        Raises:
            PsgdsimError: a process has failed or has not joined in time, or a signal has arrived.
        """
        membership, layout = self._membership, self._layout
        timeout = layout.settings.join_timeout
        membership.expect_join(timeout)
        on_wait(self._num_needed)
        while not membership.status().is_complete or not membership.events.empty():
            event = await membership.next_event()
            if event is None:
                self._start_without_missing(supervisor, timeout)
            elif isinstance(event, LaunchFinished):
                await processes.wait_until_started()
                if layout.is_launched_locally:
                    timeout = launch.join_timeout(layout.num_ranks)
                    membership.expect_join(timeout)
            elif isinstance(event, MemberLeft) and not layout.is_launched and event.member is not membership.relay:
                await self._free_rank(event)
            elif isinstance(event, MemberJoined):
                self._report_join(event.member)
            elif isinstance(event, ChildExited | MemberLeft):
                await supervisor.handle_startup_loss(event)
            else:
                await supervisor.handle_event(event)
            if isinstance(event, MemberJoined | MemberLeft):
                membership.expect_join(min(timeout, LAST_CALL_TIMEOUT) if self._is_last_call(processes) else timeout)
                on_wait(self._num_needed)

    def _is_last_call(self, processes: ProcessManager) -> bool:
        """Return whether the run has enough workers, and the missing ones may take any time."""
        if self._num_needed or self._lacks_relay:
            return False
        return self._membership.is_manual or all(map(processes.awaits_login, self._membership.status().missing))

    @property
    def _num_needed(self) -> int:
        """The number of ranks that must still join."""
        return self._layout.num_lacking([member.rank for member in self._membership.present])

    @property
    def _lacks_relay(self) -> bool:
        return self._layout.has_relay and self._membership.relay is None

    def _start_without_missing(self, supervisor: Supervisor, timeout: float) -> None:
        if self._num_needed or self._lacks_relay:
            raise self._timeout_error(timeout)
        missing = self._membership.status().missing
        logger.info(f"the run starts without {describe_ranks(missing)}")
        for rank in missing:
            supervisor.start_without(rank)

    def _timeout_error(self, timeout: float) -> PsgdsimError:
        membership, layout = self._membership, self._layout
        if layout.is_launched_locally:
            cause = f"its process runs, but has not joined within {timeout:g} s"
            return RankFailed(layout.name(membership.status().missing[0]), "start-up", cause)
        joined = ", ".join(f"{member.name} at {member.location}" for member in membership.members) or "none"
        return PsgdsimError(
            f"{len(membership.workers)} of {layout.num_ranks} ranks have joined, and no others within {timeout:g} s "
            f"(real.join_timeout): {joined}{self._missing_sites()}"
        )

    def _missing_sites(self) -> str:
        """Return the end of a message with the sites that have not joined, if any."""
        missing = [site for rank, site in enumerate(self._layout.sites) if rank not in self._membership.workers]
        return f"; missing sites: {format_list(missing)}" if missing and self._layout.needs_site_names else ""

    @property
    def _num_missing(self) -> int:
        return self._layout.num_ranks - len({*self._membership.workers, *self._layout.local_servers})

    def _report_join(self, member: Member) -> None:
        if not self._layout.is_launched:
            rest = f"; waiting for {self._num_missing} more" if self._num_missing else ""
            if rest and not self._num_needed and self._membership.is_manual:
                rest += f", or for {LAST_CALL_TIMEOUT:g} s"
            logger.info(f"{member.name} is at {member.location}{rest}{self._missing_sites()}")

    async def _free_rank(self, left: MemberLeft) -> None:
        """Free the rank of a worker that was started by hand and has left before the start."""
        del self._membership.workers[left.member.rank]
        logger.info(f"{left.member.name} left before the start: {left.cause}; waiting for {self._num_missing} more")
        await left.member.channel.close()

    async def admit(self, connection: Connection, claim: IdentityClaim) -> None:
        """Assign a rank to the process behind an authenticated connection, or refuse the process."""
        if claim.role == ConnectionRole.PROXY:
            await self._proxies.admit(connection, claim.rank)
            return
        channel = ControlChannel(connection, max(self._layout.settings.heartbeat_timeout, members.HELLO_TIMEOUT))
        member: Member | None = None
        remote = channel.remote  # a connection that was reset has no address
        try:
            hello = self._with_rank_of_site(await members.receive_hello(channel), claim)
            if hello.ticket is not None:
                await self._accept_reconnect(channel, hello, hello.ticket)
            elif (
                claim.role == ConnectionRole.WORKER and self._layout.ticket is not None and not self._layout.is_launched
            ):
                channel.post(self._layout.ticket)
            if claim.role == ConnectionRole.WORKER and hello.rank is None and self._layout.takes_spares:
                await self._keep_as_spare(channel, hello)
            member = self._add_member(claim, hello, channel)
        except ConnectionEnded as error:
            logger.info(f"the spare at {remote[0]} has left: {error}")
            return
        except PsgdsimError as error:
            logger.log(self._layout.log_level, f"refused {format_address(*remote)}: {error}")
            with contextlib.suppress(ConnectionEnded):
                await channel.send(messages.Refused(str(error)))
            return
        finally:
            if member is None:
                await channel.close()
        self._membership.on_join(member)
        self._readers[asyncio.create_task(members.read_messages(member, self._membership.events))] = channel
        self._membership.events.put_nowait(MemberJoined(member))

    def _with_rank_of_site(self, hello: messages.Hello, claim: IdentityClaim) -> messages.Hello:
        """Return a hello that asks for the rank of its site; without a site, a worker can only be a server."""
        sites = self._layout.sites
        if hello.site is not None and hello.site not in sites:
            hint = name_hint(hello.site, sites) if sites else "it has no data.sites"
            raise PsgdsimError(f"this run has no site {format_value(hello.site)}; {hint}")
        if hello.site is not None:
            if hello.rank not in (None, rank := sites.index(hello.site)):
                raise PsgdsimError(f"site {hello.site} has rank {rank}; got rank {hello.rank}")
            return msgspec.structs.replace(hello, rank=rank)
        if hello.rank is not None or not self._layout.needs_site_names or claim.role != ConnectionRole.WORKER:
            return hello
        if servers := [rank for rank in self._vacant_ranks if rank >= len(sites)]:
            return msgspec.structs.replace(hello, rank=servers[0])
        raise PsgdsimError(f"expected --site with the name of this worker's site: {format_list(sites)}")

    async def _accept_reconnect(self, channel: ControlChannel, hello: messages.Hello, ticket: messages.Ticket) -> None:
        """Wait until a reconnecting worker counts as lost; the worker may have noticed the outage first.

        Raises:
            PsgdsimError: the worker belongs to another run.
        """
        if self._layout.ticket is None or ticket.run_key != self._layout.ticket.run_key:
            raise PsgdsimError("its run has ended, and this is another one")
        logger.info(f"the worker at {_format_location(hello, channel.remote)} has reconnected")
        ranks = ticket.rank, hello.rank
        process = hello.machine, hello.pid
        while any(member.rank in ranks and member.process == process for member in self._membership.present):
            await channel.receive()  # its heartbeats

    async def _keep_as_spare(self, channel: ControlChannel, hello: messages.Hello) -> None:
        """Wait until a rank is free and all earlier spares have been assigned a rank."""
        spares = self._membership.spares
        if self._vacant_ranks and not spares:
            return
        logger.info(f"the worker at {_format_location(hello, channel.remote)} waits as a spare")
        channel.post(messages.Spare())
        spares.append(channel)
        try:
            while not (self._vacant_ranks and spares[0] is channel):
                await channel.receive()  # its heartbeats
        finally:
            spares.remove(channel)

    @property
    def _vacant_ranks(self) -> list[int]:
        """The free ranks, in assignment order."""
        num_open = self._layout.num_ranks - len(self._layout.local_servers)
        vacant = [rank for rank in self._membership.status().vacant if rank < num_open]
        is_elastic = self._layout.min_workers is not None
        groups = self._layout.groups
        gaps = groups.counts(vacant)  # the group with the fewest can train soonest
        saved = self._layout.saved_ranks
        return sorted(vacant, key=lambda rank: (gaps[groups.group_of(rank)], is_elastic and rank not in saved))

    def _add_member(self, claim: IdentityClaim, hello: messages.Hello, channel: ControlChannel) -> Member:
        membership, layout = self._membership, self._layout
        address = channel.remote[0], hello.port
        if claim.role == ConnectionRole.RELAY and hello.rank == layout.num_ranks and membership.relay is None:
            membership.relay = Member(
                ConnectionRole.RELAY, layout.num_ranks, channel, address, _format_location(hello, address)
            )
            return membership.relay
        rank = self._choose_rank(claim, hello)
        host = "" if is_loopback(address[0]) else hello.machine
        if layout.placement:
            host = layout.placement[rank].name
        member = Member(ConnectionRole.WORKER, rank, channel, address, _format_location(hello, address, host), host)
        member.is_server, member.has_models = rank >= layout.world_size, rank == layout.model_rank
        member.has_launcher, member.site = hello.has_launcher, layout.site(rank)
        member.is_local = channel.is_local and hello.machine == socket.gethostname()  # a tunnel seems local, too
        member.process = hello.machine, hello.pid
        if rank in membership.workers:
            member.inherit_from(membership.workers[rank])
        membership.workers[rank] = member
        return member

    def _choose_rank(self, claim: IdentityClaim, hello: messages.Hello) -> int:
        """Return the requested rank, or else the process's previous rank, or else the first vacant rank."""
        workers = self._membership.workers
        num_ranks = self._layout.num_ranks
        vacant = self._vacant_ranks
        if claim.role == ConnectionRole.WORKER and hello.rank in set(self._layout.local_servers) - workers.keys():
            return hello.rank
        if claim.role != ConnectionRole.WORKER or not vacant or (hello.rank is None and self._layout.is_launched):
            raise PsgdsimError(f"all {num_ranks} places of this run are taken")
        if hello.rank is None:
            former = None if hello.ticket is None else hello.ticket.rank
            return former if former is not None and former in vacant else vacant[0]
        if hello.rank in vacant:
            return hello.rank
        if hello.rank in workers:
            name = f"site {site}" if (site := self._layout.site(hello.rank)) else f"rank {hello.rank}"
            raise PsgdsimError(f"{name} is taken: it is at {workers[hello.rank].location}")
        raise PsgdsimError(f"expected a rank of 0 to {num_ranks - 1}; got {hello.rank}")

    async def close(self) -> None:
        """Stop reading from the members, and close their channels."""
        await cancel_tasks(*self._readers)
        for channel in self._readers.values():
            await channel.close()


def _format_location(hello: messages.Hello, address: messages.Address, host: str = "") -> str:
    return f"{address[0]} ({host or hello.machine}, process {hello.pid})"
