"""The simulated network on random traffic: against a naive loop, and against what must hold of any network."""

from __future__ import annotations

import math
import random
import subprocess
import sys
from collections import Counter
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from instruments.fair_rates import maxmin
from instruments.link_usage import link_usage

from psgdsim.core.network_model import NetworkModel
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.network import carriers, fluid
from psgdsim.sim.network.flows import simulate_flows
from psgdsim.sim.network.fluid import FluidLinks
from psgdsim.sim.network.link_stats import LinkSeries
from psgdsim.sim.network.network import SimNetwork
from psgdsim.sim.network.paths import PathFactory
from psgdsim.topologies import Link, Topology, star

ROOT = Path(__file__).parents[2]
TCP = {"gamma": 50_000, "weight_s": 3000, "cross_traffic": True, "bandwidth_factor": 0.9, "latency_factor": 2}


def hosts(num, seed):
    """Up- and downlinks of different widths, and a backbone that some pairs cross and that is narrow or not."""
    rnd = random.Random(seed)
    names = tuple(f"h{i}" for i in range(num))
    latency = rnd.choice([0.0, 1e-3])
    up = [Link(f"{name}.up", rnd.choice([8e6, 8e6, 16e6, math.inf]), latency) for name in names]
    down = [Link(f"{name}.down", rnd.choice([8e6, 8e6, 24e6]), latency) for name in names]
    core = Link("core", rnd.choice([8e6, 4e7, 1e9]), rnd.choice([0.0, 2e-3]))

    def route(src, dst):
        return (src, 2 * num, num + dst) if src % 2 == dst % 2 else (src, num + dst)

    return Topology(names, (*up, *down, core), route, "native", lambda host, is_up: (host,))


def traffic(topology, num, seed, spread):
    """Messages `(src, dst, nbytes, start)`: some alike, some at the same time, often to host 0."""
    rnd = random.Random(seed)
    flows = []
    for _ in range(num):
        src, dst = rnd.sample(range(len(topology.hosts)), 2)
        dst = 0 if src and rnd.random() < 0.5 else dst
        start = rnd.choice([0.0, round(rnd.uniform(0, spread), 1), rnd.uniform(0, spread)])
        flows.append(
            (topology.hosts[src], topology.hosts[dst], rnd.choice([1000, 20_000, rnd.randint(1, 10**5)]), start)
        )
    return flows


def thresholds(few):
    """Let numpy solve more than `few` flows, and let even two form a queue."""
    return mock.patch.multiple(fluid, FEW_FLOWS=few, MIN_QUEUE=2)


def naive(topology, flows, tcp):
    """When each flow arrives, with all rates computed anew for every event."""
    from psgdsim.core.network_model import tcp_model

    capacity = [link.bandwidth for link in topology.links]
    paths = PathFactory(capacity, [link.latency for link in topology.links], tcp_model(tcp))
    index = topology.hosts.index
    way = [paths.between(topology, index(src), index(dst)) for src, dst, *_ in flows]
    enters = [start + path.delay for (*_, start), path in zip(flows, way, strict=True)]
    left = [8 * nbytes / path.goodput for (_, _, nbytes, _), path in zip(flows, way, strict=True)]
    waiting = sorted(range(len(flows)), key=lambda i: enters[i])
    active, ends, now = [], [0.0] * len(flows), 0.0
    while active or waiting:
        rates = maxmin(
            capacity,
            [dict(zip(way[i].links, way[i].coefficients, strict=True)) for i in active],
            [way[i].penalty for i in active],
            [way[i].ceiling / way[i].penalty for i in active],
        )
        step = min([left[i] / rate for i, rate in zip(active, rates, strict=True)], default=math.inf)
        step = min(step, enters[waiting[0]] - now if waiting else math.inf)
        now += step
        for i, rate in zip(active, rates, strict=True):
            left[i] -= rate * step
        for i in [i for i in active if left[i] <= 1e-6]:
            active.remove(i)
            ends[i] = now
        while waiting and enters[waiting[0]] <= now * (1 + 1e-15):
            active.append(waiting.pop(0))
    return np.array(ends)


@pytest.mark.parametrize("tcp", ["none", TCP], ids=["plain", "tcp"])
@pytest.mark.parametrize("few", [fluid.FEW_FLOWS, 3, 1, 10**9])
@settings(max_examples=60)
@given(
    seed=st.integers(0, 10**6), num=st.integers(1, 90), num_hosts=st.integers(2, 9), spread=st.sampled_from([0, 0.2, 2])
)
def test_engine_agrees_with_a_naive_loop(tcp, few, seed, num, num_hosts, spread):
    topology = hosts(num_hosts, seed)
    flows = traffic(topology, num, seed, spread)
    with thresholds(few):
        got = simulate_flows(topology, flows, tcp)
    assert got == pytest.approx(naive(topology, flows, tcp), rel=1e-9, abs=1e-12)


def test_random_cases_cover_forming_and_dissolving_queues(monkeypatch):
    nums = Counter()
    for name in ("_try_queue", "_dissolve_queue"):
        method = getattr(FluidLinks, name)

        def note(self, *arguments, method=method):
            before = len(self._queues)
            method(self, *arguments)
            nums[len(self._queues) - before] += 1

        monkeypatch.setattr(FluidLinks, name, note)
    monkeypatch.setattr(fluid, "MIN_QUEUE", 2)
    for seed in range(30):
        topology = hosts(3, seed)
        simulate_flows(topology, traffic(topology, 60, seed, 2))
    assert min(nums[1], nums[0], nums[-1]) > 10


def naive_with_changes(topology, flows, changes):
    """When each flow arrives (or nan) if links change their bandwidth and flows are given up on the way."""
    capacity = [link.bandwidth for link in topology.links]
    index = topology.hosts.index
    routes = [topology.route(index(src), index(dst)) for src, dst, *_ in flows]
    enters = [flow[3] + topology.latency(route) for flow, route in zip(flows, routes, strict=True)]
    left = [8.0 * nbytes for _, _, nbytes, _ in flows]
    ends, given_up, active, now = [math.nan] * len(flows), set(), [], 0.0
    events = [(time, 0, change) for time, *change in changes] + [(time, 1, [i]) for i, time in enumerate(enters)]
    for time, kind, event in [*sorted(events, key=lambda event: event[:2]), (1e6, 2, None)]:
        while now < time:
            rates = maxmin(capacity, [routes[i] for i in active])
            times = [left[i] / rate if rate else math.inf for i, rate in zip(active, rates, strict=True)]
            step = min([time - now, *times])
            now = time if step == time - now else now + step
            left = [each - (rates[active.index(i)] * step if i in active else 0.0) for i, each in enumerate(left)]
            for i in [i for i, until in zip(active, times, strict=True) if until <= step * (1 + 1e-12)]:
                active.remove(i)
                ends[i] = now
        if kind == 1 and event[0] not in given_up:
            active.append(event[0])
        elif kind == 0 and event[0] == "link":
            capacity[event[1]] = event[2]
        elif kind == 0:
            given_up.add(event[1])
            if event[1] in active:
                active.remove(event[1])
    return np.array(ends)


@settings(max_examples=80)
@given(seed=st.integers(0, 10**6), num=st.integers(1, 60), few=st.sampled_from([3, 16]))
def test_link_changes_and_cancellations_match_a_naive_simulation(seed, num, few):
    rnd = random.Random(seed)
    topology = hosts(5, seed)
    flows = [(src, dst, nbytes, rnd.uniform(0, 0.3)) for src, dst, nbytes, _ in traffic(topology, num, seed, 0)]
    changes = [
        (rnd.uniform(0.3, 0.6), "link", rnd.randrange(10), rnd.choice([0.0, 4e6, 8e6, 2e7])) for _ in range(12)
    ] + [(rnd.uniform(0.3, 0.6), "cancel", rnd.randrange(num)) for _ in range(6)]
    env = VirtualClock()
    with thresholds(few):
        network = SimNetwork(env, topology)
        ends, sent = [math.nan] * num, {}

        def send(i, src, dst, nbytes):
            sent[i] = network.send(topology.hosts.index(src), topology.hosts.index(dst), nbytes)
            sent[i].callbacks.append(lambda _: ends.__setitem__(i, env.now))

        def change(what, which, value=None):
            if what == "link":
                network.set_link(which, bandwidth=value)
            else:
                network.cancel(sent[which])

        for i, (src, dst, nbytes, start) in enumerate(flows):
            env.timeout(start).callbacks.append(lambda _, args=(i, src, dst, nbytes): send(*args))
        for time, *what in changes:
            env.timeout(time).callbacks.append(lambda _, what=what: change(*what))
        env.run()
    expected = naive_with_changes(topology, flows, changes)
    assert ends == pytest.approx(expected, rel=1e-9, nan_ok=True)


def run_network(topology, flows, model):
    """Send messages through a run's network; return the arrivals, the network and what it carried over time."""
    env = VirtualClock()
    network = SimNetwork(env, topology, model)
    series = LinkSeries(network.counters, 64)
    ends = [math.nan] * len(flows)
    index = topology.hosts.index

    def send(i, src, dst, nbytes):
        network.send(index(src), index(dst), nbytes).callbacks.append(lambda _: ends.__setitem__(i, env.now))

    for i, (src, dst, nbytes, start) in enumerate(flows):
        env.timeout(start).callbacks.append(lambda _, args=(i, src, dst, nbytes): send(*args))
    while (time := env.peek()) < math.inf:
        if time > series.edge:
            series.advance(time)
        env.step()
    return np.array(ends), network, series


@settings(max_examples=60)
@given(seed=st.integers(0, 10**6), num=st.integers(1, 90), tcp=st.sampled_from(["none", "lv08"]))
def test_a_run_takes_as_long_as_the_flows_that_are_known_beforehand(seed, num, tcp):
    topology = hosts(5, seed)
    flows = traffic(topology, num, seed, 0.5)
    ends, _, _ = run_network(topology, flows, NetworkModel(tcp=tcp))
    assert ends == pytest.approx(simulate_flows(topology, flows, tcp), rel=1e-12)


@settings(max_examples=80)
@given(
    seed=st.integers(0, 10**6),
    num=st.integers(1, 90),
    model=st.sampled_from([NetworkModel(tcp="none"), NetworkModel(model="fifo"), NetworkModel(model="ideal")]),
)
def test_every_link_carries_the_bytes_sent_over_it(seed, num, model):
    topology = hosts(6, seed)
    flows = traffic(topology, num, seed, 0.5)
    ends, network, _ = run_network(topology, flows, model)
    expected = [0.0] * len(topology.links)
    for src, dst, nbytes, _ in flows:
        for link in topology.route(topology.hosts.index(src), topology.hosts.index(dst)):
            expected[link] += nbytes
    usage = link_usage(network)
    assert [each.nbytes for each in usage] == pytest.approx(expected, rel=1e-9)
    busy = [8 * nbytes / link.bandwidth for nbytes, link in zip(expected, topology.links, strict=True)]
    assert [each.busy for each in usage] == pytest.approx(busy, rel=1e-9, abs=1e-12)
    if model.model != "ideal":
        assert all(each.busy <= max(ends) * (1 + 1e-9) for each in usage)


class Watched(FluidLinks):
    """An engine that checks itself after every sharing."""

    def update_rates(self, now):
        super().update_rates(now)
        loads = [0.0] * len(self._flows_on)
        for flow in self._flows:
            for link, coefficient in zip(flow.path.links, flow.path.coefficients, strict=True):
                loads[link] += coefficient * self.rate(flow)
        used = [load / self._bandwidth[link] for link, load in enumerate(loads)]
        assert max(used) <= 1 + 1e-9, "a link carries more than it can"
        full = {link for link, part in enumerate(used) if part >= 1 - 1e-9}
        rates = {flow: self.rate(flow) for flow in self._flows}
        for flow, rate in rates.items():
            others = {
                link: [rates[each] for each in self._flows if link in each.path.links] for link in flow.path.links
            }
            fastest = {link for link, there in others.items() if link in full and rate >= max(there) * (1 - 1e-9)}
            assert fastest, "a flow has no link that stops it"


@settings(max_examples=80)
@given(seed=st.integers(0, 10**6), num=st.integers(1, 90), few=st.sampled_from([3, 16]))
def test_every_flow_is_stopped_by_a_full_link_on_which_none_is_faster(seed, num, few):
    topology = hosts(5, seed)
    with thresholds(few), mock.patch.object(carriers, "FluidLinks", Watched):
        assert len(simulate_flows(topology, traffic(topology, num, seed, 0.3))) == num


@settings(max_examples=60)
@given(seed=st.integers(0, 10**6), num=st.integers(1, 50))
def test_the_series_adds_up_to_what_links_carried(seed, num):
    topology = hosts(5, seed)
    for model in (NetworkModel(tcp="none"), NetworkModel(model="fifo"), NetworkModel(model="ideal")):
        ends, network, series = run_network(topology, traffic(topology, num, seed, 0.5), model)
        edges, nbytes, used = series.bins(max(ends))
        assert 32 <= len(nbytes) <= 64
        usage = link_usage(network)
        assert list(nbytes.sum(axis=0)) == [round(each.nbytes) for each in usage]
        assert np.diff(edges) @ used == pytest.approx([each.busy for each in usage], rel=1e-9, abs=1e-12)
        assert nbytes.min() >= 0
        assert used.min() >= 0
        if model.model != "ideal":
            assert used.max() <= 1 + 1e-9


def test_a_flow_that_a_change_does_not_reach_ends_at_the_same_time_to_the_last_bit():
    topology = star(bandwidth=1e7, latency=1e-4).build(60)
    alone = simulate_flows(topology, [("host0", "host1", 123_457, 0.1)])[0]
    rnd = random.Random(3)
    others = [
        (f"host{rnd.randint(2, 30)}", f"host{rnd.randint(31, 59)}", 10_000, rnd.uniform(0, 0.2)) for _ in range(200)
    ]
    together = simulate_flows(topology, [("host0", "host1", 123_457, 0.1), *others])
    assert together[0] == alone
    assert max(together) > alone


def test_the_order_in_which_flows_are_named_does_not_matter_when_they_start_apart():
    topology = hosts(6, 5)
    flows = [(s, d, n, i * 0.0101) for i, (s, d, n, _) in enumerate(traffic(topology, 80, 5, 0))]
    order = random.Random(1).sample(range(80), 80)
    ends = simulate_flows(topology, flows)
    assert list(simulate_flows(topology, [flows[i] for i in order])) == [ends[i] for i in order]


PROGRAM = """
import hashlib, random
from psgdsim.sim.network.flows import simulate_flows
from psgdsim.topologies import star
rnd = random.Random(1)
pairs = [(f"host{rnd.randint(0, 4)}", f"host{rnd.randint(5, 9)}") for _ in range(300)]
flows = [(src, dst, rnd.randint(1, 10**6), rnd.random()) for src, dst in pairs]
ends = simulate_flows(star(bandwidth=1e8, latency=1e-4).build(10), flows)
print(hashlib.sha256(ends.tobytes()).hexdigest())
"""


def test_times_do_not_depend_on_the_process():
    hashes = {
        subprocess.run(
            [sys.executable, "-c", PROGRAM], cwd=ROOT, env={"PYTHONHASHSEED": seed, "PYTHONPATH": str(ROOT)},
            capture_output=True, text=True, check=True,
        ).stdout
        for seed in ("1", "2")
    }  # fmt: skip
    assert len(hashes) == 1
