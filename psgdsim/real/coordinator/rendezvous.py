"""The rendezvous: accept connections, assign ranks, and wait until all processes have joined."""

from __future__ import annotations

import asyncio
import contextlib

from psgdsim.base.errors import PsgdsimError, RankFailed
from psgdsim.base.log import logger
from psgdsim.real.control import messages
from psgdsim.real.control.channel import Channel
from psgdsim.real.coordinator import members
from psgdsim.real.coordinator.launching import ProcessManager
from psgdsim.real.coordinator.members import Joined, Launched, Left, Member
from psgdsim.real.coordinator.membership import Membership
from psgdsim.real.coordinator.proxy import Proxies
from psgdsim.real.coordinator.supervisor import Supervisor
from psgdsim.real.launchers import launch
from psgdsim.real.net.connection import Connection, ConnectionEnded, cancel
from psgdsim.real.net.handshake import Claim, Role
from psgdsim.real.net.tcp import format_address, is_loopback


class Rendezvous:
    """Admits processes to a run: at its start, and later as replacements for lost ranks."""

    def __init__(self, membership: Membership, proxies: Proxies) -> None:
        self._membership, self._layout, self._proxies = membership, membership.layout, proxies
        self._readers: set[asyncio.Task[None]] = set()

    async def wait(self, processes: ProcessManager, supervisor: Supervisor) -> None:
        """Wait until all processes have joined.

        Raises:
            PsgdsimError: a process has failed or has not joined in time, or a signal has arrived.
        """
        membership, layout = self._membership, self._layout
        timeout = layout.settings.join_timeout
        membership.expect_join(timeout)
        while not membership.status().is_complete or not membership.events.empty():
            event = await membership.next_event()
            if event is None:
                raise self._timeout_error(timeout)
            if isinstance(event, Launched):
                await processes.wait_until_started()
                if layout.is_launched_here:
                    timeout = launch.JOIN_TIMEOUT
                    membership.expect_join(timeout)
            elif isinstance(event, Joined):
                membership.expect_join(timeout)
                self._report_join(event.member)
            elif isinstance(event, Left) and not layout.is_launched and event.member is not membership.relay:
                await self._free_rank(event)
            else:
                await supervisor.check(event)

    def _timeout_error(self, timeout: float) -> PsgdsimError:
        membership, layout = self._membership, self._layout
        if layout.is_launched_here:
            cause = f"its process runs, but has not joined within {timeout:g} s"
            return RankFailed(layout.name(membership.status().missing[0]), "start-up", cause)
        joined = ", ".join(f"{member.name} at {member.place}" for member in membership.members) or "none"
        return PsgdsimError(
            f"{len(membership.workers)} of {layout.num_ranks} ranks have joined, and no others within {timeout:g} s "
            f"(real.join_timeout): {joined}"
        )

    @property
    def _num_missing(self) -> int:
        return self._layout.num_ranks - len(self._membership.workers)

    def _report_join(self, member: Member) -> None:
        if not self._layout.is_launched:
            rest = f"; waiting for {self._num_missing} more" if self._num_missing else ""
            logger.info(f"{member.name} is at {member.place}{rest}")

    async def _free_rank(self, left: Left) -> None:
        """Free the rank of a worker that was started by hand and has left before the start."""
        del self._membership.workers[left.member.rank]
        logger.info(f"{left.member.name} left before the start: {left.cause}; waiting for {self._num_missing} more")
        await left.member.channel.close()

    async def admit(self, connection: Connection, claim: Claim) -> None:
        """Take an authenticated connection: assign a rank to its process, or refuse it."""
        if claim.role == Role.PROXY:
            await self._proxies.admit(connection, claim.rank)
            return
        channel = Channel(connection, max(self._layout.settings.heartbeat_timeout, members.HELLO_TIMEOUT))
        member: Member | None = None
        try:
            member = self._add(claim, await members.greet(channel), channel)
        except PsgdsimError as error:
            logger.log(self._layout.log_level, f"refused {format_address(*channel.remote)}: {error}")
            with contextlib.suppress(ConnectionEnded):
                await channel.send(messages.Refused(str(error)))
            return
        finally:
            if member is None:
                await channel.close()
        self._membership.on_join(member)
        self._readers.add(asyncio.create_task(members.listen(member, self._membership.events)))
        self._membership.events.put_nowait(Joined(member))

    def _add(self, claim: Claim, hello: messages.Hello, channel: Channel) -> Member:
        membership, layout = self._membership, self._layout
        address = channel.remote[0], hello.port
        if claim.role == Role.RELAY and hello.rank == layout.num_ranks and membership.relay is None:
            membership.relay = Member(Role.RELAY, layout.num_ranks, channel, address, _place(hello, address))
            return membership.relay
        rank = self._choose_rank(claim, hello)
        host = layout.placement[rank].name if layout.placement else "" if is_loopback(address[0]) else hello.machine
        member = Member(Role.WORKER, rank, channel, address, _place(hello, address, host), host)
        member.is_server, member.has_models = rank >= layout.world_size, rank == layout.model_rank
        if rank in membership.workers:
            member.follow(membership.workers[rank])
        membership.workers[rank] = member
        return member

    def _choose_rank(self, claim: Claim, hello: messages.Hello) -> int:
        """Return the rank that a process asks for, or the first vacant one if it was started by hand."""
        workers, num_ranks = self._membership.workers, self._layout.num_ranks
        vacant = [rank for rank in self._membership.status().vacant if rank < num_ranks]
        if claim.role != Role.WORKER or not vacant or (hello.rank is None and self._layout.is_launched):
            raise PsgdsimError(f"all {num_ranks} places of this run are taken")
        if hello.rank is None:
            return vacant[0]
        if hello.rank in vacant:
            return hello.rank
        if hello.rank in workers:
            raise PsgdsimError(f"rank {hello.rank} is taken: it is at {workers[hello.rank].place}")
        raise PsgdsimError(f"expected a rank of 0 to {num_ranks - 1}; got {hello.rank}")

    async def close(self) -> None:
        """Stop reading from the members, and close their channels."""
        await cancel(*self._readers)
        for member in self._membership.members:
            await member.channel.close()


def _place(hello: messages.Hello, address: messages.Address, host: str = "") -> str:
    return f"{address[0]} ({host or hello.machine}, process {hello.pid})"
