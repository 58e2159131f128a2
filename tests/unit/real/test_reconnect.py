"""A worker that reconnects after an outage: when it gives up, and which rank it gets."""

from __future__ import annotations

import asyncio
import contextlib
import math

import pytest
from clusters import quiet_group
from harness import no_waiting

from psgdsim import __version__
from psgdsim.base.errors import ProtocolError
from psgdsim.core.process_group import ProcessGroupState, RecoveryAction, choose_recovery
from psgdsim.real.control import messages
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.coordinator.membership import Membership, ProcessLayout
from psgdsim.real.coordinator.rendezvous import Rendezvous
from psgdsim.real.net.handshake import ConnectionRole, IdentityClaim
from psgdsim.real.net.tcp import ConnectRefused, ConnectTimeout, TcpListener, connect
from psgdsim.real.worker.reconnect import NotReconnected, reconnect


@pytest.mark.parametrize(
    ("errors_until", "seconds", "result"),
    [
        ({75: ConnectTimeout}, 75, "connected"),
        ({20: ConnectRefused, 40: ConnectTimeout, 60: ConnectRefused}, 60, "connected"),
        ({math.inf: ConnectTimeout}, 100, "not back after 100 s (real.join_timeout)"),
        ({15: ConnectTimeout, math.inf: ConnectRefused}, 45, "the coordinator has ended"),
        ({15: ConnectTimeout, math.inf: ProtocolError}, 15, "another run or program"),
    ],
)
def test_a_worker_outlasts_an_outage_but_not_its_run(errors_until, seconds, result):
    async def main():
        clock = asyncio.get_running_loop().time
        begin = clock()

        async def attempt():
            for end, error in errors_until.items():
                if clock() - begin < end:
                    raise error("no")
            return "connected"

        try:
            said = await reconnect(attempt, 100.0)
        except NotReconnected as error:
            said = str(error)
        assert result in said
        assert clock() - begin == pytest.approx(seconds, abs=1.1)

    no_waiting.run(main())


@contextlib.asynccontextmanager
async def returning(ticket):
    """Yield a run that has lost rank 0 and does not miss rank 1 yet, and a new channel of rank 1's process."""
    layout = ProcessLayout(
        2, quiet_group.SETTINGS, min_workers=1, takes_spares=True, ticket=messages.Ticket("run", 60.0)
    )
    membership = Membership(layout)
    membership.on_rejoin = lambda _: None
    membership.workers = {0: quiet_group.member(0, is_lost=True), 1: quiet_group.member(1, process=("m1", 7))}
    rendezvous = Rendezvous(membership, None)
    listener = TcpListener("127.0.0.1", 0)
    listener.serve(b"", rendezvous.admit)
    channel = ControlChannel(await connect("127.0.0.1", listener.port, b"", IdentityClaim(ConnectionRole.WORKER)), 60.0)
    async with contextlib.AsyncExitStack() as stack, asyncio.timeout(60):
        for closing in (channel, listener, rendezvous):
            stack.push_async_callback(closing.close)
        await channel.send(messages.Hello(__version__, 7, 1, "m1", ticket=ticket))
        yield membership, channel


def test_a_worker_that_is_back_before_it_is_missed_gets_its_own_rank():
    async def main():
        async with returning(messages.Ticket("run", 60.0, rank=1)) as (membership, channel):
            assert isinstance(await channel.receive(), messages.Heartbeat)
            assert membership.events.empty()
            membership.workers[1].is_lost = True
            member = (await membership.events.get()).member
            assert (member.rank, member.incarnation) == (1, 2)

    asyncio.run(main())


def test_a_later_run_at_the_same_port_refuses_it():
    async def main():
        async with returning(messages.Ticket("earlier", 60.0, rank=1)) as (_, channel):
            while isinstance(answer := await channel.receive(), messages.Heartbeat):
                pass
            assert answer == messages.Refused("its run has ended, and this is another one")

    asyncio.run(main())


def test_only_a_crash_needs_a_restart():
    state = ProcessGroupState(2, expendable={1}, allows_rejoin=True, restarts_left=0)
    assert choose_recovery(state, 1, is_needed=True, is_cut_off=True) is RecoveryAction.RECONNECT
    assert choose_recovery(state, 1, is_needed=True) is RecoveryAction.FAIL
