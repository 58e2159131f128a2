"""real.net.mesh and real.net.connection: silence is a loss, and only silence is."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from harness import no_waiting

from psgdsim.core import wire
from psgdsim.real.net.connection import Connection
from psgdsim.real.net.mesh import HEARTBEATS_PER_TIMEOUT, keep_alive


class Line:
    """A connection that notes what is done to it; `is_heard` says whether anything comes over it."""

    track_silence = Connection.track_silence

    def __init__(self, is_heard=False, is_idle=True):
        self.is_heard, self.is_idle = is_heard, is_idle
        self._pipe = SimpleNamespace(received=0)
        self._last_received = 0
        self._silence = 0.0
        self.beats, self.end = 0, None

    def start_write(self, parts, account):
        assert wire.parse_header(b"".join(parts)[:64], 2**20).kind == wire.HEARTBEAT
        assert account == "control"
        self.beats += 1

    def abort(self, cause):
        self.end = self.end or (asyncio.get_running_loop().time(), cause)

    async def receive(self):
        while self.is_heard:
            self._pipe.received += 1
            await asyncio.sleep(0.9)


def watch(seconds, *lines, is_heard=True):
    async def main():
        receiving = [asyncio.create_task(line.receive()) for line in lines]
        beating = asyncio.create_task(keep_alive(0, lambda: lines, 8.0, is_reading=lambda: is_heard))
        await asyncio.sleep(seconds)
        for task in (beating, *receiving):
            task.cancel()

    no_waiting.run(main())


def test_only_a_silent_connection_hits_the_heartbeat_timeout():
    silent, heard = Line(), Line(is_heard=True)
    watch(100.5, silent, heard)
    assert silent.end == (pytest.approx(8.0), "it sent no heartbeat for 8 s (real.heartbeat_timeout)")
    assert heard.end is None
    assert heard.beats == int(100.5 / (8 / HEARTBEATS_PER_TIMEOUT))


def test_busy_connection_sends_no_heartbeats():
    line = Line(is_heard=True, is_idle=False)
    watch(20, line)
    assert line.beats == 0


def test_send_only_keep_alive_never_times_out_a_peer():
    line = Line()
    watch(100, line, is_heard=False)
    assert line.end is None
    assert line.beats == pytest.approx(100, abs=1)


def test_silence_accumulates_per_tick_and_resets_on_received_bytes():
    line = Line()
    assert [line.track_silence(1.0) for _ in range(3)] == [1.0, 2.0, 3.0]
    line._pipe.received += 1
    assert [line.track_silence(1.0) for _ in range(2)] == [0.0, 1.0]
