"""A program that measures the uplink and the downlink of each machine.

One machine at a time streams to all others at once, and then receives from all others. So a slow machine holds up no
other, and no acknowledgement queues behind data. The ranks are started as in `probe`.
"""

from __future__ import annotations

import statistics
import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import numpy as np

from psgdsim import scenario
from psgdsim.core import wire
from psgdsim.core.network_model import TcpModel
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.report.fidelity.probing import as_worker_host, run_probe, serve_probe
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import HostsFile

MIN_SECONDS: Final = 1.5
"""The shortest stream [s]."""

MIN_ROUND_TRIPS: Final = 40
"""The shortest stream in round trips, so that TCP's window has opened."""

MIN_CHUNKS: Final = 30
"""The shortest stream in chunks for each of up to four peers, which decides on very slow links."""

WARM_UP_SHARE: Final = 1 / 3
"""The share of a stream that does not count: queues fill, and shapers spend their bursts."""

CHUNK_NBYTES: Final = (2**13, 2**22)
"""The first and the largest size of a chunk [byte]."""

IN_FLIGHT: Final = 4
"""The number of chunks in flight to or from each peer."""

QUEUE_DELAY: Final = 0.05
"""Chunks grow until the queueing delay reaches this value, which shows that the link is full [s]."""

PINGS: Final = 9

MAX_BURST: Final = 2**16
"""The largest burst Linux hands a link [byte]. Longer gaps come from new connections and do not last."""

STALL_SHARE: Final = 0.1
"""A stream has stalled if nothing arrived for this share of its time, beyond the gaps between bursts."""

IDLE_PAUSE: Final = 2.0
"""A pause after which an idle connection has lost its window [s]."""

MAX_TRIES: Final = 3
"""The most streams for one rate."""

_NO_TRAINING: Final = {
    "name": "links",
    "model": {"kind": "quadratic", "dim": 1},
    "data": {"kind": "none"},
    "optimizer": {"kind": "sgd", "learning_rate": 0.1},
    "strategy": {"kind": "all_reduce"},
    "topology": {"kind": "star", "bandwidth": None, "latency": "0 s"},
    "compute": {"kind": "constant", "time": "0 s"},
    "evaluate": {"every": None},
    "trace": "steps",
    "batch_size": 1,
    "max_steps": 2,
}
"""A scenario that needs no data and no plugin, which the machine of a relay may lack."""


class HostLink(NamedTuple):
    """The measured link of a machine.

    Attributes:
        uplink: the total rate to all other machines [bit/s].
        downlink: the total rate from all other machines [bit/s].
        round_trip: the median round-trip time to the other machines [s].
        send_buffer: the largest message that the socket took at once [byte]; only measured on the first machine.
        has_stalled: whether all tries stalled for the uplink or for the downlink.
        single_rate: the rate of one connection, to the nearest machine [bit/s].
        single_round_trip: the round trip of that connection [s].
        idle_delay: how much longer a message on it takes after a pause [s]; only measured on the first machine.
    """

    uplink: float
    downlink: float
    round_trip: float
    send_buffer: int = 0
    has_stalled: bool = False
    single_rate: float = 0.0
    single_round_trip: float = 0.0
    idle_delay: float = 0.0


class StreamRate(NamedTuple):
    """The steady rate of a stream [bit/s], which is too low if the stream has stalled."""

    rate: float
    has_stalled: bool


async def _request_reply(node: Node, peer: int, up_nbytes: int, down_nbytes: int) -> int:
    """Send `up_nbytes` to a peer or request `down_nbytes`, await the reply, and return the larger frame size."""
    question = np.ones(up_nbytes, np.uint8) if up_nbytes else down_nbytes
    await node.send(peer, question, tag="ask")
    answer = await node.recv(peer, tag="answer")
    return max(wire.nbytes(question), wire.nbytes(answer.payload))


async def _serve_requests(node: Node, peer: int) -> None:
    while (question := (await node.recv(peer, tag="ask")).payload) is not None:
        await node.send(peer, np.ones(question, np.uint8) if isinstance(question, int) else None, tag="answer")


async def _round_trip(node: Node, peer: int) -> float:
    times = []
    for _ in range(PINGS):
        start = node.now
        await _request_reply(node, peer, 0, 0)
        times.append(node.now - start)
    return statistics.median(times)


async def _measure_rate(node: Node, peers: Sequence[int], round_trip: float, *, is_upload: bool) -> StreamRate:
    """Return the total rate to or from the peers; a stream that stalls is repeated."""
    tries = []
    for _ in range(MAX_TRIES):
        tries.append(await _measure_stream(node, peers, round_trip, is_upload=is_upload))
        if not tries[-1].has_stalled:
            return tries[-1]
    return max(tries)


async def _measure_stream(node: Node, peers: Sequence[int], round_trip: float, *, is_upload: bool) -> StreamRate:
    end = node.now + max(MIN_SECONDS, MIN_ROUND_TRIPS * round_trip)
    arrivals: list[tuple[float, int]] = []

    async def keep_busy(peer: int) -> None:
        size, largest = CHUNK_NBYTES
        while True:
            start = node.now
            nbytes = await (_request_reply(node, peer, size, 0) if is_upload else _request_reply(node, peer, 0, size))
            if node.now > end and len(arrivals) >= MIN_CHUNKS * min(len(peers), 4):
                return
            arrivals.append((node.now, nbytes))
            if node.now - start < 2 * round_trip + QUEUE_DELAY:
                size = min(2 * size, largest)

    await node.gather(*(keep_busy(peer) for peer in peers for _ in range(IN_FLIGHT)))
    return steady_rate(arrivals)


def steady_rate(arrivals: Sequence[tuple[float, int]]) -> StreamRate:
    """Return the slope of the bits over time, after the warm-up, given the time and size of each chunk."""
    times, sizes = np.transpose(arrivals)
    first = min(int(np.searchsorted(times, times[0] + WARM_UP_SHARE * np.ptp(times))), len(times) - MIN_CHUNKS // 2)
    times, sizes = times[first:], sizes[first:]
    rate = np.polyfit(times, 8 * np.cumsum(sizes), 1)[0]
    gap = np.diff(times).max()
    flowing = np.ptp(times) - gap
    usual_gap = flowing * max(MAX_BURST, IN_FLIGHT * sizes.max()) / sizes.sum()
    return StreamRate(float(rate), bool(gap > usual_gap + STALL_SHARE * flowing))


async def _measure_idle_delay(node: Node, peer: int, in_flight_nbytes: float) -> float:
    """Return how much longer a message that fills the route takes after a pause than right after another [s]."""
    if in_flight_nbytes < 4 * TcpModel().first_window:  # a slow start would be over at once
        return 0.0

    async def seconds() -> float:
        start = node.now
        await _request_reply(node, peer, min(int(in_flight_nbytes), CHUNK_NBYTES[1]), 0)
        return node.now - start

    warm = min([await seconds() for _ in range(MAX_TRIES)])
    await node.sleep(IDLE_PAUSE)
    return max(0.0, await seconds() - warm)


async def _measure_send_buffer(node: Node, peer: int) -> int:
    """Return the largest size tried for which most of a message's time came after `send` had returned."""
    size, largest = CHUNK_NBYTES
    buffered, seconds = 0, 0.0
    while size <= largest and seconds < MIN_SECONDS / 2:
        start = node.now
        await node.send(peer, np.ones(size, np.uint8), tag="ask")
        sending = node.now - start
        await node.recv(peer, tag="answer")
        seconds = node.now - start
        buffered = size if sending < seconds / 2 else buffered
        size *= 2
    return buffered


async def _measure_own_link(node: Node) -> None:
    peers = [rank for rank in range(node.world_size) if rank != node.rank]
    round_trips = [await _round_trip(node, peer) for peer in peers]
    uplink = await _measure_rate(node, peers, max(round_trips), is_upload=True)
    nearest = peers[round_trips.index(min(round_trips))]
    single = uplink if len(peers) == 1 else await _measure_rate(node, [nearest], min(round_trips), is_upload=True)
    uplink = max(uplink, single)  # many streams in one slow queue make TCP send packets twice
    in_flight_nbytes = single.rate * min(round_trips) / 8
    idle_delay = await _measure_idle_delay(node, nearest, in_flight_nbytes) if node.rank == 0 else 0.0
    downlink = await _measure_rate(node, peers, max(round_trips), is_upload=False)
    send_buffer = await _measure_send_buffer(node, peers[0]) if node.rank == 0 else 0
    has_stalled = uplink.has_stalled or downlink.has_stalled
    link = HostLink(uplink.rate, downlink.rate, statistics.median(round_trips), send_buffer, has_stalled)
    link = link._replace(single_rate=single.rate, single_round_trip=min(round_trips), idle_delay=idle_delay)
    node.record(**link._asdict())
    await node.send_each(peers, None, tag="ask")


async def program(node: Node, task: Task) -> None:
    """Measure and record the link of each rank in turn."""
    params = (await node.compute(task.init, 0, None)).params
    if not await node.checkpoint(1, [params]):  # the warm-up ends here
        return
    for turn in range(node.world_size):
        await (_measure_own_link(node) if turn == node.rank else _serve_requests(node, turn))
    await node.checkpoint(2, [params])


def measure_links(resolved: Scenario, hosts: HostsFile) -> dict[str, HostLink]:
    """Return each machine's link, keyed by name; only the scenario's real-mode settings matter."""
    one_each = replace(hosts, hosts=tuple(as_worker_host(host, 1) for host in hosts.hosts))
    return dict(zip((host.name for host in hosts.hosts), _probe_links(resolved, one_each), strict=True))


def measure_loopback(resolved: Scenario, hosts: HostsFile) -> HostLink | None:
    """Return the link between two ranks of the first machine that has several; None if there is no such machine."""
    shared = [as_worker_host(host, 2) for host in hosts.hosts if host.num_slots > 1]
    return _probe_links(resolved, replace(hosts, hosts=(shared[0],)))[0] if shared else None


def _probe_links(resolved: Scenario, hosts: HostsFile) -> list[HostLink]:
    real = resolved.real.model_dump(mode="json", include={"host", "port", "heartbeat_timeout", "join_timeout"})
    plain = scenario.from_dict(_NO_TRAINING | {"world_size": sum(host.num_slots for host in hosts.hosts), "real": real})
    rows = run_probe(program, [__name__], plain, hosts)
    return [HostLink(*(row[name] for name in HostLink._fields)) for row in rows]


if __name__ == "__main__":
    sys.exit(serve_probe(program, sys.argv[-1]))
