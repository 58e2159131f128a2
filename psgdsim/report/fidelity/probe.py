"""A program that times messages and gradients through the same `Node` calls that strategies use.

A scenario cannot name the probe as a strategy: the ranks are started as `python -m psgdsim.report.fidelity.probe
HOST:PORT`.
"""

from __future__ import annotations

import math
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

import numpy as np

from psgdsim import scenario
from psgdsim.core import wire
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.report.fidelity.cluster import MeasuredCluster
from psgdsim.report.fidelity.probing import as_worker_host, run_probe, serve_probe
from psgdsim.scenario import Scenario
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.topologies.roles import RELAY

SECONDS_PER_PROBE: Final = 0.4
"""The time spent on each measurement [s]."""

REPEAT_RANGE: Final = (3, 300)
"""The minimum and maximum number of repeats."""

NBYTES_RANGE: Final = (2**18, 2**21)
"""A large message has the size of the model, within these bounds [byte]."""

BURST: Final = 16
"""The number of small messages in a burst."""

FAN_OUTS: Final = 6
"""How often the gap between simultaneous messages is timed."""

IDLE_SECONDS: Final = 0.25
"""The pause before each fan-out, after which TCP starts anew, as between two steps [s]."""


class Quartiles(NamedTuple):
    """The quartiles of repeated measurements."""

    low: float
    median: float
    high: float

    @classmethod
    def from_values(cls, values: Sequence[float] | np.ndarray) -> Quartiles:
        """Return the quartiles of the values."""
        return cls(*np.percentile(values, [25, 50, 75]).tolist())


class ProbeTimings(NamedTuple):
    """The times measured by rank 0 [s]; NaN for large messages between machines, which `link_probe` times.

    Attributes:
        nbytes: the size of a large message [byte].
        round_trip: a small message to the last rank, and one back.
        burst: `BURST` small messages, and one reply.
        send_alone: a large message, and a small reply.
        send_together: a large message from each rank to the next.
        gradient_alone: a gradient while the others wait.
        gradient_together: a gradient while the others also compute.
        handling: the CPU time to send and receive one small message, after a gradient has evicted the caches.
    """

    nbytes: int
    round_trip: Quartiles
    burst: Quartiles
    send_alone: Quartiles
    send_together: Quartiles
    gradient_alone: Quartiles
    gradient_together: Quartiles
    handling: Quartiles


async def _time_repeatedly(node: Node, name: str, act: Callable[[], Awaitable[float | None]]) -> None:
    """Repeat `act` as often as rank 0 decides; record the duration, or the time that `act` returns."""

    async def seconds() -> float:
        start = node.now
        return await act() or node.now - start

    begin = node.now
    await act()
    first = node.now - begin
    if node.rank == 0:
        repeats = int(np.clip(SECONDS_PER_PROBE / first, *REPEAT_RANGE))
        await node.send_each(range(1, node.world_size), repeats, tag="repeats")
    else:
        repeats = (await node.recv(0, tag="repeats")).payload
    spread = Quartiles.from_values([await seconds() for _ in range(repeats)])
    node.record(**{f"{name} {key}": value for key, value in spread._asdict().items()})
    if node.rank == 0:  # no rank starts the next measurement early
        await node.send_each(range(1, node.world_size), None, tag="next")
    else:
        await node.recv(0, tag="next")


async def _echo(node: Node, payloads: Sequence[np.ndarray]) -> None:
    last = node.world_size - 1
    if node.rank == 0:
        await node.gather(*(node.send(last, payload, tag="there") for payload in payloads))
        await node.recv(last, tag="back")
    elif node.rank == last:
        for _ in payloads:
            await node.recv(0, tag="there")
        await node.send(0, payloads[0][:1], tag="back")


async def _ring_shift(node: Node, payload: np.ndarray) -> None:
    after, before = (node.rank + 1) % node.world_size, (node.rank - 1) % node.world_size
    await node.gather(node.send(after, payload, tag="shift"), node.recv(before, tag="shift"))


async def _fan_out(node: Node, src: int, dsts: Sequence[int], payload: np.ndarray) -> None:
    """Send to several ranks at once, as a server does, and record the mean time from one arrival to the next."""

    async def arrival(dst: int) -> float:
        await node.send(dst, payload, tag="fan")
        await node.recv(dst, tag="fanned")
        return node.now

    gaps = []
    for _ in range(1 + FAN_OUTS):
        if node.rank == src:
            await node.sleep(IDLE_SECONDS)
            gaps.append(np.ptp(await node.gather(*map(arrival, dsts))) / (len(dsts) - 1))
        elif node.rank in dsts:
            await node.recv(src, tag="fan")
            await node.send(src, None, tag="fanned")
    if node.rank == src:
        node.record(gap=statistics.fmean(gaps[1:]))  # the first has opened the windows


async def _timing_program(node: Node, task: Task, fan: Sequence[int] = ()) -> None:
    """Time everything. Between machines, `fan` has a sender and its receivers, and `link_probe` the bandwidths."""
    params = (await node.compute(task.init, 0, None)).params
    ids = task.dataset.trial_ids(np.arange(task.global_rows // node.world_size) % len(task.dataset.train_inputs))
    few = ids[: max(2, len(ids) // 4)]  # batch normalisation needs two
    large = np.ones(np.clip(wire.tensor_nbytes(params), *NBYTES_RANGE), np.uint8)

    async def gradient(num_ranks: int, samples: np.ndarray = ids) -> None:
        if node.rank < num_ranks:
            await node.compute(task.gradients, [params], [samples])

    async def handling() -> float:
        await gradient(node.world_size)
        start = time.thread_time()
        await _ring_shift(node, large[:1])
        return time.thread_time() - start

    await gradient(node.world_size)
    if not await node.checkpoint(1, [params]):  # the warm-up ends here
        return
    node.record(nbytes=large.nbytes)
    await _time_repeatedly(node, "round_trip", lambda: _echo(node, [large[:1]]))
    await _time_repeatedly(node, "burst", lambda: _echo(node, [large[:1]] * BURST))
    if not fan:
        await _time_repeatedly(node, "send_alone", lambda: _echo(node, [large]))
        await _time_repeatedly(node, "send_together", lambda: _ring_shift(node, large))
    await _time_repeatedly(node, "gradient_alone", lambda: gradient(1))
    await _time_repeatedly(node, "gradient_together", lambda: gradient(node.world_size))
    await _time_repeatedly(node, "handling", handling)
    if fan and len(few) < len(ids):
        await gradient(1, few)  # it is compiled here
        await _time_repeatedly(node, "few_alone", lambda: gradient(1, few))
        node.record(fewer_samples=len(ids) - len(few))
    if len(fan) > 2:
        await _fan_out(node, fan[0], fan[1:], large[: min(wire.tensor_nbytes(params), NBYTES_RANGE[0])])
    await node.checkpoint(2, [params])


def measure_timings(resolved: Scenario, hosts: HostsFile | None) -> ProbeTimings:
    """Probe a scenario's ranks, at least two; `max_steps` must be the scenario's only stop rule.

    Raises:
        PsgdsimError: the run failed.
    """
    return _parse_timings(
        run_probe(_timing_program, [__name__], _probe_scenario(resolved, resolved.world_size), hosts)[0]
    )


def measure_machines(resolved: Scenario, cluster: MeasuredCluster) -> tuple[ProbeTimings, MeasuredCluster]:
    """Probe all ranks of a cluster; return the timings, and the cluster with speeds, burst and sample time."""
    used = [host for host in cluster.hosts.hosts if host.role != (RELAY,)]
    used = [as_worker_host(host, host.num_slots if len(used) > 1 else max(2, host.num_slots)) for host in used]
    names = [host.name for host in used for _ in range(host.num_slots)]
    fan = cluster.fan_out(names)
    plain = _probe_scenario(scenario.read(resolved, ["data.partition={kind: iid}"]), len(names))
    command = [__name__, *(str(names.index(name)) for name in fan)]
    rows = run_probe(_timing_program, command, plain, replace(cluster.hosts, hosts=tuple(used)))

    times = defaultdict[str, list[float]](list)
    for name, row in zip(names, rows, strict=True):
        times[name].append(_parse_timings(row).gradient_together.median)
    usual = statistics.median_low(map(statistics.median, times.values()))
    speeds = {name: usual / statistics.median(seconds) for name, seconds in times.items()}
    gap = rows[names.index(fan[0])].get("gap", 0.0)
    burst = gap * cluster.links[fan[0]].uplink / 8
    sample_time = _sample_time(rows[0], speeds[names[0]])
    return _parse_timings(rows[0]), replace(cluster, speeds=speeds, burst=burst, sample_time=sample_time)


def _sample_time(row: Mapping[str, float], speed: float) -> float | None:
    """Return the gradient time per extra sample [s] at speed 1, from a rank's row, while all ranks compute."""
    if "fewer_samples" not in row:
        return None
    share = 1 - row["few_alone median"] / row["gradient_alone median"]
    return speed * row["gradient_together median"] * share / row["fewer_samples"]


def _probe_scenario(resolved: Scenario, num_workers: int) -> Scenario:
    rows = max(1, resolved.global_rows // resolved.world_size)
    changes = [f"world_size={max(2, num_workers)}", f"batch_size={rows}", "max_steps=2"]
    return scenario.read(
        resolved, [*changes, "strategy=null", "strategy={kind: all_reduce}", "codec={kind: identity}", "hosts.kinds=[]"]
    )


def _parse_timings(row: Mapping[str, Any]) -> ProbeTimings:
    spreads = (
        Quartiles(*(row.get(f"{name} {key}", math.nan) for key in Quartiles._fields))
        for name in ProbeTimings._fields[1:]
    )
    return ProbeTimings(row["nbytes"], *spreads)


if __name__ == "__main__":
    sys.exit(serve_probe(partial(_timing_program, fan=list(map(int, sys.argv[1:-1]))), sys.argv[-1]))
