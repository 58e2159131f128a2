"""real.coordinator.group: the rendezvous, lost ranks and their replacement, without processes."""

from __future__ import annotations

import asyncio
import logging
from types import SimpleNamespace

import pytest
from clusters import quiet_group
from clusters.quiet_group import member
from harness import no_waiting

from psgdsim.base.errors import PsgdsimError, RankFailed
from psgdsim.base.output.log import messages_to
from psgdsim.base.system.signals import KILL
from psgdsim.real.control import messages
from psgdsim.real.coordinator.members import ChildExited, MemberJoined, MemberLeft, MessageReceived
from psgdsim.real.launchers import launch


def test_a_worker_that_leaves_just_as_the_last_one_joins_frees_its_place():
    async def main():
        announced, late = [], member(0)
        group = quiet_group.group(2)
        fickle, steady = group.membership.workers.values()
        for event in (MemberJoined(fickle), MemberJoined(steady), MemberLeft(fickle, "its connection ended")):
            group.membership.events.put_nowait(event)
        with messages_to(announced.append):
            assembling = asyncio.create_task(group.start(((), ())))
        while 0 in group.membership.workers:
            await asyncio.sleep(0)
        group.membership.workers[0] = late
        group.membership.events.put_nowait(MemberJoined(late))
        await assembling
        assert fickle.channel.is_closed
        assert not steady.channel.is_closed
        assert group.membership.workers == {0: late, 1: steady}
        assert announced[1:] == [
            "rank 0 is at 10.0.0.0 (m0)",
            "rank 1 is at 10.0.0.1 (m1)",
            "rank 0 left before the start: its connection ended; waiting for 1 more",
            "rank 0 is at 10.0.0.0 (m0)",
        ]
        await group.stop(timeout=0.0)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("127.0.0.1", "psgdsim client --ip 127.0.0.1 --port 5000, or psgdsim worker --connect 127.0.0.1:5000"),
        ("::1", "psgdsim client --ip ::1 --port 5000, or psgdsim worker --connect [::1]:5000"),
        ("0.0.0.0", "psgdsim client --ip here --port 5000, or psgdsim worker --connect here:5000"),
        ("::", "psgdsim client --ip here --port 5000, or psgdsim worker --connect here:5000"),
    ],
)
def test_the_invitation_names_an_address_that_can_be_reached(host, expected, monkeypatch):
    monkeypatch.setattr(launch.socket, "gethostname", lambda: "here")
    assert launch.join_instructions(3, host, 5000) == f"waiting for 3 workers: {expected}"


@pytest.mark.parametrize("first", ["Left", "Exited"])
def test_lost_expendable_rank_is_reported_once_and_killed(first):
    async def main():
        log, signals = [], []
        group = quiet_group.group(3)
        child = SimpleNamespace(name="rank 1", number=1, fate="its process was killed", send_signal=signals.append)
        group.processes.children = [child]
        group.membership.expendable = {1, 2}
        left = MemberLeft(group.membership.workers[1], "it sent no heartbeat for 2 s")
        events = [left, ChildExited(child)] if first == "Left" else [ChildExited(child), left]
        heard = (
            MessageReceived(group.membership.workers[1], messages.ProcessReady()),
            MessageReceived(group.membership.workers[2], messages.ProcessReady()),
        )
        for event in (*events, *heard):
            group.membership.events.put_nowait(event)
        with messages_to(log.append, logging.DEBUG):
            lost = await group.supervisor.next_event()
        assert (lost.member.rank, lost.cause) == (1, left.cause if first == "Left" else child.fate)
        assert await group.supervisor.next_event() == heard[1]
        assert [worker.rank for worker in group.membership.present] == [0, 2]
        assert log == [f"rank 1 is lost: {lost.cause}; the run continues"]
        assert signals == [KILL]
        assert lost.member.channel.is_closed

    asyncio.run(main())


@pytest.mark.parametrize("is_gone", [False, True])
def test_worker_cut_off_from_the_server_is_dropped_unless_the_server_died(is_gone):
    async def main():
        group = quiet_group.group(2, num_servers=1)
        group.membership.expendable = {0, 1}
        cut_off, server = group.membership.workers[1], group.membership.workers[2]
        group.membership.events.put_nowait(
            MessageReceived(cut_off, messages.ProcessFailed("step 3", "rank 1: lost rank 2: silence", 2))
        )
        if is_gone:
            server.is_disconnected = True
            group.membership.events.put_nowait(MemberLeft(server, "its connection ended"))
            with pytest.raises(RankFailed, match=r"rank 2 \(server\): start-up: its connection ended"):
                await group.supervisor.next_event()
        else:
            assert await group.supervisor.next_event() == MemberLeft(cut_off, "rank 1: lost rank 2: silence")
            assert group.membership.present == [group.membership.workers[0], server]

    no_waiting.run(main())


def test_the_loss_of_another_rank_ends_the_run():
    async def main():
        group = quiet_group.group(1, num_servers=1)
        group.membership.expendable = {0}
        group.membership.events.put_nowait(MemberLeft(group.membership.workers[1], "its connection ended"))
        with pytest.raises(RankFailed, match=r"rank 1 \(server\): start-up: its connection ended"):
            await group.supervisor.next_event()

    asyncio.run(main())


def test_the_invitation_says_who_will_be_a_server():
    said = launch.join_instructions(3, "127.0.0.1", 5000, 1)
    assert said.startswith("waiting for 3 workers and 1 server, the last to join: psgdsim client --ip 127.0.0.1")


@pytest.mark.parametrize(
    ("num_joined", "there"),
    [(0, "0 of 2 ranks have joined, .*: none"), (1, r"1 of 2 ranks have joined, .*: rank 0 at 10.0.0.0 \(m0\)")],
)
def test_waiting_for_ranks_ends_at_the_join_timeout(num_joined, there):
    async def main():
        group, loop = quiet_group.group(2, num_joined=num_joined), asyncio.get_running_loop()
        loop.call_later(45.0, group.membership.events.put_nowait, MemberJoined(member(0)))
        with pytest.raises(PsgdsimError, match=there) as error:
            await group.start(((), ()))
        assert "no others within 60 s (real.join_timeout)" in str(error.value)
        assert loop.time() == pytest.approx(45.0 + 60.0)
        await group.stop(timeout=0.0)

    no_waiting.run(main())


def test_a_rank_that_the_run_needs_is_awaited_until_the_timeout():
    async def main():
        group, loop = quiet_group.group(2, num_servers=1), asyncio.get_running_loop()
        membership, supervisor = group.membership, group.supervisor
        membership.expendable, membership.on_rejoin = {0, 1}, print
        loop.call_later(5.0, membership.events.put_nowait, MemberLeft(membership.workers[1], "its connection ended"))
        supervisor.recover(await supervisor.next_event(), is_needed=True)
        assert (membership.status().vacant, membership.is_incomplete) == ((1,), True)
        with pytest.raises(RankFailed, match="its connection ended; no process has replaced it within 60 s"):
            await supervisor.next_event()
        assert loop.time() == pytest.approx(5.0 + 60.0)

    no_waiting.run(main())


def test_workers_that_lose_their_server_together_are_lost_together_and_since_its_silence(monkeypatch):
    async def main():
        clock = asyncio.get_running_loop().time
        monkeypatch.setattr("psgdsim.real.coordinator.members.time", SimpleNamespace(perf_counter=clock))
        group = quiet_group.group(3, num_servers=1)
        group.membership.expendable = {0, 1, 2}
        failed = messages.ProcessFailed("step 3", "silence", lost_peer=3, silence=10.0)
        for worker in group.membership.present[:2]:
            worker.record_failure(failed)
            group.membership.events.put_nowait(MessageReceived(worker, failed))
        return [(await group.supervisor.next_event()).member.absence for _ in range(2)]

    assert no_waiting.run(main()) == pytest.approx([12.0, 12.0], abs=0.1)
