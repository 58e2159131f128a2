"""A collective that is computed as a whole against the same one, message by message."""

from __future__ import annotations

import dataclasses
import functools
import math
import random
from collections import defaultdict

import jax.numpy as jnp
import numpy as np
import pytest
from builders.scenarios import sized_scenario, small_scenario
from hypothesis import given, settings
from hypothesis import strategies as st

from psgdsim import scenario
from psgdsim.base.errors import Deadlock, ProgramError
from psgdsim.core import collectives
from psgdsim.core.collectives import direct
from psgdsim.core.node import Kernel
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.sim.collectives import dispatcher
from psgdsim.sim.network import ring_model as ring
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values import to_numpy
from psgdsim.strategies.base import Strategy
from psgdsim.topologies import Link, Topology
from psgdsim.topologies.base import TopologyPart

NETWORKS = {
    "fluid": {},
    "overhead": {"message_overhead": {"nbytes": "40 B"}},
    "tcp": {"tcp": {"gamma": 50_000, "weight_s": 3000, "bandwidth_factor": 0.9, "latency_factor": 2}},
    "ideal": {"model": "ideal"},
}
VECTOR = Kernel("vector", jnp.asarray)
WORK = Kernel("work", lambda rows: rows, "gradient", rows=lambda rows: rows)


@functools.cache
def base(num, network, trace, execution):
    """Return an experiment in which a kernel takes 1 ms per row."""
    ring = small_scenario(
        "ring",
        world_size=num,
        batch_size=1,
        max_steps=1,
        evaluate={"every": None},
        model={"kind": "quadratic", "dim": 1},
        data={"kind": "none"},
        compute={"kind": "constant", "time": "1 ms"},
        network=NETWORKS[network],
        trace=trace,
        execution=execution,
    )
    return build(scenario.from_dict(ring))


def star(num, seed):
    """Links of all sorts, and some hosts whose messages have no latency at all."""
    rnd = random.Random(seed)
    names = tuple(f"h{i}" for i in range(num))

    def link(name):
        bandwidth = rnd.choice([8e5, 8e6, rnd.uniform(1e5, 1e7), math.inf])
        return Link(name, bandwidth, rnd.choice([0.0, 1e-3, rnd.random() / 500]))

    links = [link(f"{name}.{way}") for way in ("up", "down") for name in names]
    return Topology(names, tuple(links), lambda src, dst: (src, num + dst), "unicast", lambda host, is_up: (host,))


def run(program, num, topology, network="fluid", trace="steps", execution="exact"):
    """Return what a program returned on each rank, the outcome, and how many rings were computed as a whole."""
    results, courses = {}, []

    async def worker(node, _task):
        results[node.rank] = await program(node)
        await node.checkpoint(1, [])

    experiment: Experiment = dataclasses.replace(
        base(num, network, trace, execution),
        strategy=Strategy(worker),
        topology=TopologyPart(lambda _: topology, "unicast"),
    )
    simulation = Simulation(experiment)
    simulation.cluster.link_stats.book_traffic, book = (
        lambda traffic: (courses.append(traffic), book(traffic)),
        simulation.cluster.link_stats.book_traffic,
    )
    outcome = simulation.run()
    if outcome.error is not None:
        raise outcome.error
    return [to_numpy(results[rank]) for rank in range(num)], outcome, len(courses)


def sums(num, length, seed, dtype="float32", num_sums=2, max_rows=20, operation=collectives.ring_all_reduce):
    """Return a program that comes to several sums at times of its own."""
    rnd, rng = random.Random(seed), np.random.default_rng(seed)
    rows = [[rnd.choice([0, rnd.randint(min(1, max_rows), max_rows)]) for _ in range(num_sums)] for _ in range(num)]
    vectors = rng.normal(size=(num, length)) * 10.0 ** rng.integers(-3, 4, (num, 1))

    async def program(node):
        vector = await node.compute(VECTOR, vectors[node.rank], dtype)
        ends = []
        for i, work in enumerate(rows[node.rank]):
            await node.compute(WORK, work)
            vector = await node.collective(operation, vector, tag=f"sum {i}")
            ends.append(node.now)
        return vector, ends

    return program


def series(outcome):
    """Return what each link carried in each bin."""
    columns = defaultdict(list)
    for each in outcome.link_bins:
        columns[each.start, each.end].append((each.nbytes, each.utilisation))
    return list(columns), np.array(list(columns.values()))


@settings(max_examples=40)
@given(
    num=st.integers(3, 12), length=st.sampled_from([1, 2, 7, 100, 2000]), seed=st.integers(0, 10**6),
    network=st.sampled_from(sorted(NETWORKS)),
)  # fmt: skip
def test_a_ring_computed_as_a_whole_is_that_of_its_messages(num, length, seed, network):
    assert compare(sums(num, length, seed), num, star(num, seed), network) == 2


def compare(program, num, topology, network="fluid", slack=0):
    """Hold the shortcuts against the messages, and return how many were taken; a bin may be `slack` bytes off."""
    (values, slow, none), (twins, quick, some) = (
        run(program, num, topology, network, trace) for trace in ("full", "steps")
    )
    assert none == 0
    for (vector, ends), (twin, times) in zip(values, twins, strict=True):
        assert twin.tobytes() == vector.tobytes()
        assert times == pytest.approx(ends, rel=1e-12)
    for one, other in zip(slow.reports, quick.reports, strict=True):
        assert (other.sent_nbytes, other.payload_nbytes) == (one.sent_nbytes, one.payload_nbytes)
        assert other.seconds == pytest.approx(one.seconds, rel=1e-9, abs=1e-12)
        assert (len(one.events) > 0, other.events) == (True, [])
    for link, twin in zip(slow.links, quick.links, strict=True):
        assert (twin.name, twin.nbytes) == (link.name, link.nbytes)
        assert twin.queue_max == link.queue_max or link.queue_mean < 1e-100  # an unlimited message at time 0
        assert twin.utilisation == pytest.approx(link.utilisation, rel=1e-9)
        assert twin.queue_mean == (None if link.queue_mean is None else pytest.approx(link.queue_mean, rel=1e-9))
    edges, carried = series(slow)
    others, same = series(quick)
    assert np.array(others) == pytest.approx(np.array(edges), rel=1e-12)
    assert same[..., 0] == pytest.approx(carried[..., 0], abs=1 + slack)  # whole bytes
    assert slack or same[..., 1] == pytest.approx(carried[..., 1], rel=1e-6, abs=1e-6)  # a last bin may be tiny
    assert same[..., 0].sum(axis=0).tolist() == [link.nbytes for link in quick.links]
    return some


def even_star(num, seed, latency=5e-3):
    """Uplinks that are all alike or of all sorts, and downlinks that are no slower."""
    rnd, topology = random.Random(seed), star(num, seed)
    slowest, down = rnd.choice([8e5, 8e5, 3e5]), rnd.choice([8e5, 8e5, 9e5, math.inf])
    ups = [Link(f"{name}.up", rnd.uniform(slowest, 8e5), latency) for name in topology.hosts]
    return dataclasses.replace(topology, links=(*ups, *[Link(f"{name}.down", down, 0.0) for name in topology.hosts]))


@settings(max_examples=15)
@given(
    num=st.sampled_from([3, 4, 9]), length=st.sampled_from([1, 7, 100]), seed=st.integers(0, 10**6),
    network=st.sampled_from(["fluid", "overhead"]), max_rows=st.sampled_from([0, 1, 20]),
)  # fmt: skip
def test_direct_computed_as_a_whole_is_that_of_its_messages(num, length, seed, network, max_rows):
    program = sums(num, length, seed, max_rows=max_rows, operation=collectives.direct_all_reduce)
    assert compare(program, num, even_star(num, seed), network, slack=4 * num) == 4


@pytest.mark.parametrize("seed", [0, 1, 2])
def test_all_to_alls_of_stacked_payloads_are_those_of_their_messages(seed):
    async def program(node):
        await node.compute(WORK, seed * node.rank % 3)
        stacked = await node.compute(VECTOR, 10 * node.rank + np.arange(10).reshape(5, 2), "int32")
        received = await node.collective(direct.swap_stacked, {"codes": stacked}, tag="parts")
        return (await node.collective(direct.gather_stacked, received, tag="means"))["codes"], [node.now]

    assert compare(program, 5, even_star(5, seed)) == 2


@pytest.mark.parametrize("seed", [0, 1, 2])
def test_an_all_gather_of_payloads_of_any_sizes_is_that_of_its_messages(seed):
    async def program(node):
        await node.compute(WORK, seed * node.rank % 3)
        own = await node.compute(VECTOR, np.arange(1 + 50 * seed * node.rank), "int32")
        vectors = await node.collective(collectives.all_gather, own, tag="all")
        return await node.compute(collectives.JOIN, vectors), [node.now]

    assert compare(program, 5, even_star(5, seed), slack=20) == 1


def test_direct_rounds_each_sum_as_its_messages_do():
    program = sums(8, 1000, 7, "bfloat16", num_sums=1, operation=collectives.direct_all_reduce)
    assert compare(program, 8, even_star(8, 7), slack=16) == 2


@pytest.mark.parametrize("topology", [star(5, 1), even_star(5, 1, latency=0.0)], ids=["uneven", "overlapping"])
def test_all_to_alls_that_the_model_does_not_describe_are_simulated(topology):
    program = sums(5, 7, 1, operation=collectives.direct_all_reduce)
    slow, quick = (run(program, 5, topology, trace=trace)[1] for trace in ("full", "steps"))
    assert (quick.time, quick.links) == (slow.time, slow.links)


@pytest.mark.parametrize("dtype", ["float32", "bfloat16", "float16", "int32"])
@pytest.mark.parametrize("num", [3, 8])
def test_sums_have_the_bits_that_messages_bring(num, dtype):
    program, topology = sums(num, 1000, 7, dtype, num_sums=1), star(num, 7)
    slow, quick = (run(program, num, topology, trace=trace)[0] for trace in ("full", "steps"))
    assert str(slow[0][0].dtype) == dtype
    assert {vector.tobytes() for vector, _ in (*slow, *quick)} == {slow[0][0].tobytes()}


@pytest.mark.parametrize("dtype", ["float32", "bfloat16"])
def test_batched_execution_sums_the_same_but_for_rounding(dtype):
    program, topology = sums(8, 1000, 7, dtype, num_sums=1), star(8, 7)
    slow, quick = (run(program, 8, topology, trace=t, execution="batched")[0] for t in ("full", "steps"))
    expected = np.asarray(slow[0][0], float)
    for vector, _ in quick:
        assert str(vector.dtype) == dtype
        assert np.abs(np.asarray(vector, float) - expected).max() <= 1e-6 * np.abs(expected).max()


def test_span_limit_coarsens_the_link_series_but_keeps_byte_totals(monkeypatch):
    program, topology = sums(9, 2000, 5), star(9, 5)
    exact = run(program, 9, topology)[1]
    monkeypatch.setattr(ring, "MAX_SPANS", 3)
    coarse = run(program, 9, topology)[1]
    assert coarse.links == exact.links
    assert (series(coarse)[1] != series(exact)[1]).any()
    assert series(coarse)[1][..., 0].sum(axis=0).tolist() == [link.nbytes for link in exact.links]


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("operation", [collectives.ring_all_reduce, collectives.direct_all_reduce])
def test_a_collective_that_is_cut_at_any_time_ends_as_its_messages_do(operation, seed):
    inner = sums(5, 2000, seed, operation=operation)

    async def disturb(node):
        await node.sleep(0.007 + 0.043 * seed)
        await node.send(3, np.zeros(500, np.float32), tag="other")

    async def program(node):
        if node.rank == 0:
            node.spawn(disturb(node))
        return await inner(node)

    (values, slow, _), (twins, quick, num) = (run(program, 5, even_star(5, seed), trace=t) for t in ("full", "steps"))
    assert num > 0
    for (vector, ends), (twin, times) in zip(values, twins, strict=True):
        assert (twin.tobytes(), times) == (vector.tobytes(), pytest.approx(ends, rel=1e-9))
    assert [link.nbytes for link in quick.links] == [link.nbytes for link in slow.links]
    assert [each.sent_nbytes for each in quick.reports] == [each.sent_nbytes for each in slow.reports]


def test_an_all_to_all_notices_a_change_of_its_links():
    change = {"kind": "bandwidth_trace", "rows": [["15 ms", "host1.*", "100 kbit/s"]]}
    given = sized_scenario(
        world_size=40, parameters=1000, max_steps=1, strategy={"kind": "all_reduce", "algorithm": "direct"},
        topology={"kind": "star", "bandwidth": "1 Mbit/s", "latency": "1 ms"}, changes=[change],
    )  # fmt: skip
    slow, quick = (Simulation(build(scenario.from_dict(given | {"trace": t}))).run() for t in ("full", "steps"))
    assert quick.time == pytest.approx(slow.time, rel=1e-9)


def test_reduce_scatters_and_all_gathers_of_several_groups_at_once(monkeypatch):
    monkeypatch.setattr(dispatcher, "FEW_MEMBERS", 2)

    async def in_groups(node, vector, *, tag):
        ranks = [5, 0, 3] if node.rank in (0, 3, 5) else [1, 2, 4, 6]
        part = await collectives.ring_reduce_scatter(node, vector, tag=tag, ranks=ranks)
        return await node.compute(collectives.JOIN, await collectives.ring_all_gather(node, part, tag=tag, ranks=ranks))

    assert compare(sums(7, 101, 3, operation=in_groups), 7, star(7, 3)) == 8


# --- where it cannot be -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("shared", "num"), [(True, 4), (False, 2)])
def test_messages_that_would_share_a_link_are_simulated(shared, num):
    topology = star(num, 1)
    if shared:
        core = Link("core", 1e6, 0.0)
        topology = dataclasses.replace(
            topology,
            links=(*topology.links, core),
            route=lambda src, dst: (src, 2 * num, num + dst),
        )
    program = sums(num, 100, 1)
    (values, slow, _), (twins, quick, num_courses) = (run(program, num, topology, trace=t) for t in ("full", "steps"))
    assert num_courses == 0
    assert [ends for _, ends in values] == [ends for _, ends in twins]
    assert quick.links == slow.links


def raises(error, program, match):
    with pytest.raises(error, match=match):
        run(program, 4, star(4, 1))


async def total(node, tag="sum", length=100):
    vector = await node.compute(VECTOR, np.ones(length), "float32")
    return await node.collective(collectives.ring_all_reduce, vector, tag=tag)


@pytest.mark.parametrize("delay", [0.0, 0.001], ids=["before", "during"])
def test_a_message_beside_a_collective_turns_the_rest_of_it_into_messages(delay):
    async def gossip(node):
        if node.rank == 0:
            await node.sleep(delay)
            node.spawn(node.send(1, None, tag="gossip"))
        return await total(node)

    (sums, slow, _), (twins, quick, _) = (run(gossip, 4, star(4, 1), trace=trace) for trace in ("full", "steps"))
    np.testing.assert_array_equal(twins, sums)
    assert (quick.time, quick.links) == (slow.time, slow.links)


def test_mismatched_or_concurrent_collective_calls_are_errors():
    async def others(node):
        return await total(node, tag="sum" if node.rank < 2 else "other")

    async def twice(node):
        return await node.gather(total(node), total(node))

    raises(ProgramError, others, r"^rank 2: .* 'other' of float32\[100\]: expected the same as on rank 0, 'sum'")
    raises(ProgramError, lambda node: total(node, length=100 + node.rank), r"float32\[101\]: expected .*float32\[100\]")
    raises(ProgramError, twice, r"^rank 0: collective 'sum': expected a worker that is in no other collective")


def test_a_collective_to_which_somebody_never_comes_is_a_deadlock():
    async def absent(node):
        return await (node.recv(0, tag="never") if node.rank == 3 else total(node))

    raises(Deadlock, absent, r"rank 0 \(step 1\) waits for the other workers in collective\(tag='sum'\)")
