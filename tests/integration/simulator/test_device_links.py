"""`network.tcp` applies between hosts, but not to the links of `hosts.loopback.per_rank`, which stand for NVLink."""

from __future__ import annotations

import pytest
from builders.scenarios import sized_scenario, star

from psgdsim import scenario
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_sim

LOOPBACK = {"bandwidth": "450 GB/s", "latency": "20 us", "per_rank": True}


def simulate(tcp, *, world_size=4, per_host=4, loopback=LOOPBACK, **changes):
    job = sized_scenario(
        parameters=10**7, world_size=world_size, max_steps=2, topology=star("100 Gbit/s", "20 us"),
        hosts={"ranks_per_host": per_host, "loopback": loopback}, network={"tcp": tcp}, **changes,
    )  # fmt: skip
    return run_sim(build(scenario.read(job)))


@pytest.mark.parametrize("tcp", ["nccl", "gloo", "lv08"])
@pytest.mark.parametrize("strategy", [{"chunk": "1 MiB"}, {"algorithm": "direct"}, {"chunk": "1 MiB", "shard": {}}])
def test_tcp_does_not_change_the_time_within_one_host(tcp, strategy):
    with_tcp, without = (simulate(name, strategy={"kind": "all_reduce", **strategy}) for name in (tcp, "none"))
    assert with_tcp.time == pytest.approx(without.time, rel=1e-9)


def test_tcp_still_slows_down_a_shared_loopback_and_the_links_between_hosts():
    for changes in ({"loopback": LOOPBACK | {"per_rank": False}}, {"per_host": 2}):
        assert simulate("linux", **changes).time > 1.04 * simulate("none", **changes).time


@pytest.mark.parametrize("per_host", [8, 48])
def test_the_group_clock_exempts_the_same_links(per_host):
    strategy = {"kind": "all_reduce", "shard": {"group": 8}}
    clock, events = (
        simulate("linux", world_size=48, per_host=per_host, strategy=strategy, trace=trace)
        for trace in ("steps", "full")
    )
    assert ("group clock" in clock.ways, "group clock" in events.ways) == (True, False)
    assert clock.time == pytest.approx(events.time, rel=0.02)  # the clock only estimates slow start
