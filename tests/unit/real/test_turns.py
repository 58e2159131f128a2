"""real.net.turns, and real.net.mesh's heartbeats that keep a connection warm."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from harness import no_waiting

from psgdsim.core.network_model import IDLE_TIMEOUT
from psgdsim.real.net.connection import QueuedWrite
from psgdsim.real.net.mesh import keep_warm
from psgdsim.real.net.turns import SendTurns

RATE = 1000


class Line:
    """A connection that notes when it is written to, and whose peer acknowledges after `delay` seconds."""

    def __init__(self, delay):
        self._delay = delay
        self.times = []

    @property
    def is_delivered(self):
        return asyncio.get_running_loop().time() >= self.times[-1] + self._delay

    def write(self):
        self.times.append(asyncio.get_running_loop().time())
        return QueuedWrite(None, has_begun=True)


def send_in_turn(*delays, is_cancelled=False):
    """Return when frames of one second each are written."""
    lines = [Line(delay) for delay in delays]

    async def main():
        turns = SendTurns(RATE)
        waits = [asyncio.create_task(turns.start_write(line, RATE, line.write).wait()) for line in lines]
        await asyncio.sleep(0.1)
        for wait in waits if is_cancelled else ():
            wait.cancel()
        await turns.flush()
        await asyncio.wait(waits)

    no_waiting.run(main())
    return [line.times[0] - lines[0].times[0] for line in lines]


def test_a_turn_does_not_wait_for_a_distant_receiver():
    assert send_in_turn(5, 5, 5) == pytest.approx([0, 1, 2], abs=2e-3)


def test_an_acknowledgement_ends_a_turn_early():
    assert send_in_turn(0.2, 0.2, 0.2) == pytest.approx([0, 0.2, 0.4], rel=0.07)


def test_a_frame_leaves_even_if_its_sender_is_cancelled():
    assert send_in_turn(5, 5, is_cancelled=True) == pytest.approx([0, 1], abs=2e-3)


@pytest.mark.parametrize(
    ("facts", "is_warmed"),
    [({}, True), ({"is_local": True}, False), ({"is_idle": False}, False), ({"needs_large_window": False}, False)],
    ids=str,
)
def test_only_an_idle_long_connection_gets_heartbeats_within_the_timeout(facts, is_warmed):
    accounts = []
    line = SimpleNamespace(**{"is_local": False, "is_idle": True, "needs_large_window": True, **facts})
    line.start_write = lambda _parts, account: accounts.append(account)

    async def main():
        warming = asyncio.create_task(keep_warm(0, lambda: [line]))
        await asyncio.sleep(IDLE_TIMEOUT)
        warming.cancel()

    no_waiting.run(main())
    assert accounts == ["control"] * is_warmed
