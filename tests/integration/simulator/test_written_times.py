"""A written time and a sum of durations that stands for it are the same time, in every way to simulate."""

from __future__ import annotations

import itertools

import numpy as np
import pytest
from builders.fault_cases import BASE, only, simulate
from builders.scenarios import star
from instruments.run_folders import way_of_values

import psgdsim
from psgdsim.base.units import TIME, horizon
from psgdsim.core.stop_rules import Schedule
from psgdsim.sim.clock import VirtualClock

STILL = star("1000000 Tbit/s", "0 s")
RING, SERVER = {"kind": "all_reduce", "algorithm": "ring"}, {"kind": "parameter_server", "sync": "async"}
ENGINES = {
    "event-driven": {"world_size": 2, "strategy": RING},
    "vectorized": {"world_size": 40, "strategy": RING, "trace": "steps"},
    "tape": {"world_size": 40, "strategy": SERVER, "trace": "steps"},
}
LINE = star("8 Mbit/s", "0 s")
MEGABYTE = np.zeros(250_000 - 20, np.float32)  # and the frame's own bytes: it takes 1 s
SLOW = "t,worker,factor\n0,0,1\n0.3,0,5\n0.8,0,1\n"


@pytest.mark.parametrize("duration", ["1 ms", "70 us", "0.1 s", "1.1 s", "0.123456789 s"])
def test_a_million_steps_of_any_length_end_in_time(duration):
    step = TIME.parse(duration)
    times = itertools.accumulate(itertools.repeat(step, 10**6))
    late = {n: TIME.parse(f"{n * round(step * 1e9)} ns") for n in (10, 999, 10**6)}
    for n, time in enumerate(times, start=1):
        if n in late:
            schedule = Schedule(float("inf"), max_time=late[n])
            assert schedule.is_end(n, time, None)
            assert not schedule.is_end(n - 1, time - step, None)


@pytest.mark.parametrize("engine", ENGINES)
def test_max_time_is_a_multiple_of_a_step(engine, tmp_path):
    scenario = {**BASE, **ENGINES[engine], "topology": STILL, "max_steps": None, "max_time": "1 s"}
    summary = psgdsim.run(scenario, out=tmp_path / "run").summary
    assert (way_of_values(summary), summary["steps"]) == (engine, 10)


@pytest.mark.parametrize("engine", ENGINES)
def test_slowdown_factor_applies_exactly_from_its_timestamp(engine, tmp_path):
    (tmp_path / "slow.csv").write_text(SLOW)
    compute = {"kind": "trace_file", "path": str(tmp_path / "slow.csv"), "time": "100 ms"}
    scenario = {
        **BASE,
        **ENGINES[engine],
        "world_size": 40,
        "trace": "steps",
        "topology": STILL,
        "compute": compute,
        "max_steps": 12,
    }
    run = psgdsim.run(scenario, out=tmp_path / "run")
    ends = run.steps["time"][run.steps["rank"] == 0]
    assert ends[:6] == pytest.approx([0.1, 0.2, 0.3, 0.8, 0.9, 1.0])


async def _send(node, *starts):
    """Send a megabyte to rank 1 at each of these times, found by adding up tenths of a second."""
    for start in starts:
        while round(node.now, 6) < start:
            await node.sleep(0.1)
        await node.send(1, MEGABYTE, tag=f"m{start}")


def arrivals(starts, **changes):
    """Return when megabytes arrive that set out at these times."""
    times = []

    async def take(node):
        for start in starts:
            await node.recv(0, tag=f"m{start}")
            times.append(node.now)

    changes["network"] = {"tcp": "none", **changes.get("network", {})}
    outcome = simulate(only(lambda node: _send(node, *starts), take), **{**changes, "topology": LINE})
    assert outcome.error is None
    return times


@pytest.mark.parametrize("model", ["fluid", "fifo", "ideal"])
def test_latency_change_applies_to_a_message_sent_at_the_same_time(model):
    network, changes = {"model": model}, [{"kind": "latency_trace", "rows": [["0.8 s", "*", "250 ms"]]}]
    took = 1.5 if model != "fifo" else 2.5  # one link after the other
    assert arrivals([0.8], network=network, changes=changes) == pytest.approx([0.8 + took], abs=1e-9)


@pytest.mark.parametrize("model", ["fluid", "fifo"])
def test_a_message_that_is_through_when_its_link_goes_down_has_arrived(model):
    changes = [{"kind": "link_down", "links": "*", "at": "1.8 s", "for": "1 s"}]
    took = 1.0 if model == "fluid" else 3.0  # the second link of a queue is down for a second
    assert arrivals([0.8], network={"model": model}, changes=changes) == pytest.approx([0.8 + took], abs=1e-9)


def test_a_slow_rank_is_slow_from_its_time_on():
    slow = {"kind": "slow", "rank": 0, "at": "0.8 s", "for": "1 s", "factor": 5}
    outcome = simulate(faults=[slow], topology=STILL, max_steps=12, world_size=1)
    assert outcome.time == pytest.approx(0.8 + 1.0 + 0.2)


def test_configured_time_fires_before_a_float_sum_rounded_just_below_it():
    clock, order = VirtualClock(), []
    time = 0.1 + 0.7
    clock.timeout(time).callbacks.append(lambda _: order.append(("sum", clock.now)))
    clock.call_first_at(0.8, lambda: order.append(("written", clock.now)))
    clock.run()
    assert time < 0.8 <= horizon(time)
    assert order == [("written", 0.8), ("sum", 0.8)]
