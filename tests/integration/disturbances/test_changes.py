"""Changes of the network over time: bandwidth and latency, jitter, loss, background, links that are down."""

from __future__ import annotations

import itertools
import math
from types import SimpleNamespace

import numpy as np
import pytest
from builders.scenarios import small_scenario

from psgdsim.base import rng
from psgdsim.base.errors import Deadlock, PeerLost, ScenarioError
from psgdsim.scenario import dump, from_dict, loads
from psgdsim.scenario.disturbances.change_kinds import background, bandwidth_trace, link_down, periodic
from psgdsim.scenario.disturbances.changes import NO_LINK_EFFECT, LinkEffect, PacketLoss
from psgdsim.scenario.disturbances.link_rows import read_rows
from psgdsim.scenario.experiment import build
from psgdsim.sim.disturbances.link_changes import LinkConditions
from psgdsim.sim.simulation import Simulation
from psgdsim.strategies.base import Strategy
from psgdsim.topologies import star

# 1 MB takes 1 s.
BASE = small_scenario(
    "changes", seed=5, world_size=3, batch_size=1, max_steps=1,
    model={"kind": "quadratic", "dim": 4}, data={"kind": "none"}, strategy={"kind": "all_reduce", "algorithm": "ring"},
    topology={"kind": "star", "bandwidth": "8 Mbit/s", "latency": "0 s"}, real={"heartbeat_timeout": "20 s"},
)  # fmt: skip
MEGABYTE = np.zeros(250_000 - 32, np.float32)  # and the frame's own bytes


def simulate(program, **changes):
    experiment = build(from_dict({**BASE, **changes}))

    async def worker(node, task):
        await program(node)

    object.__setattr__(experiment, "strategy", Strategy(worker))
    return Simulation(experiment).run()


def arrival(payload=MEGABYTE, num=1, start=0.0, **changes):
    """Return when messages from rank 0 to rank 1 arrive that are sent one after the other."""
    times = []

    async def program(node):
        if node.rank == 0:
            await node.sleep(start)
            for i in range(num):
                await node.send(1, payload, tag=f"m{i}")
        elif node.rank == 1:
            for i in range(num):
                await node.recv(0, tag=f"m{i}")
                times.append(node.now)

    outcome = simulate(program, **changes)
    if outcome.error is not None:
        raise outcome.error
    return times if num > 1 else times[0]


def test_a_message_of_a_megabyte_takes_a_second():
    assert arrival() == pytest.approx(1, abs=1e-4)


# --- traces ---------------------------------------------------------------------------------------------------


def test_a_bandwidth_trace_holds_from_its_times_on():
    rows = [["0 s", "host0.*", "4 Mbit/s"], ["500 ms", "host0.up", "2 Mbit/s"], ["1500 ms", "host0.up", "16 Mbit/s"]]
    # 0.25 MB until 0.5 s, 0.25 MB until 1.5 s, and 0.5 MB at the 8 Mbit/s of host1.
    assert arrival(changes=[{"kind": "bandwidth_trace", "rows": rows}]) == pytest.approx(2.0, abs=1e-4)


def test_a_trace_is_read_from_a_file(tmp_path):
    path = tmp_path / "trace.csv"
    path.write_text("time,link,bandwidth\n0 s,host0.*,4 Mbit/s\n\n500 ms, host0.up ,16 Mbit/s\n", encoding="utf-8")
    change = {"kind": "bandwidth_trace", "path": str(path)}
    assert arrival(changes=[change]) == pytest.approx(0.5 + 0.75, abs=1e-4)


def test_a_latency_trace_holds_for_messages_that_start_later():
    rows = [["500 ms", "*", "250 ms"]]
    times = arrival(7, changes=[{"kind": "latency_trace", "rows": rows}])
    assert times < 0.01
    assert arrival(7, start=0.5, changes=[{"kind": "latency_trace", "rows": rows}]) == pytest.approx(1.0, abs=1e-3)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("time,link,latency\n", ":1: expected the header 'time,link,bandwidth'; got 'time,link,latency'"),
        ("", ":1: expected the header 'time,link,bandwidth'; got an empty table"),
        ("time,link,bandwidth\n1 s,host0.up\n", ":2: bandwidth: expected a value in every row; got '1 s,host0.up'"),
        ("time,link,bandwidth\n1 s,host0.up,3\n", ":2: bandwidth: expected a bandwidth such as '10 Gbit/s'; got '3'"),
        ("time,link,bandwidth\n1,host0.up,3 Mbit/s\n", ":2: time: expected a time such as '50 us'; got '1'"),
        ("time,link,bandwidth\n1 s,,3 Mbit/s\n", ":2: link: expected a value in every row; got '1 s,,3 Mbit/s'"),
        (
            "time,link,bandwidth\n2 s,*,1 Mbit/s\n1 s,*,1 Mbit/s\n",
            ":3: time: expected times in order; got 1 s after 2 s",
        ),
        ("time,link,bandwidth\n1 s,hots0.*,3 Mbit/s\n", "path: no link is called 'hots0.*'; did you mean 'host0.*'"),
        (b"time,link,bandwidth\n1 s,\x81,3 Mbit/s\n", "expected text in UTF-8"),
    ],
)
def test_a_bad_trace_file_is_one_clear_error(text, message, tmp_path):
    path = tmp_path / "trace.csv"
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    with pytest.raises(ScenarioError) as caught:
        build(from_dict({**BASE, "changes": [{"kind": "bandwidth_trace", "path": str(path)}]}))
    assert str(caught.value).startswith("changes.0.path: ")
    assert message in str(caught.value)


def test_a_missing_trace_file_is_named(tmp_path):
    with pytest.raises(ValueError, match=r"nothing\.csv: cannot be read: No such file"):
        read_rows(str(tmp_path / "nothing.csv"), "bandwidth")


# --- periodic, down -------------------------------------------------------------------------------------------


def test_a_square_profile_is_full_and_then_low():
    # 0.2 s full, 0.2 s at a quarter, ...: 0.25 MB per period.
    change = {"kind": "periodic", "links": "host0.up", "period": "400 ms", "low": 0.25}
    assert arrival(changes=[change]) == pytest.approx(1.6, abs=1e-3)


def test_a_sine_has_the_mean_of_its_extremes():
    moments = list(itertools.islice(periodic("*", 8.0, 0.2, shape="sine", steps=16).updates(), 32))
    factors = [moment.effect.factor for moment in moments]
    assert [moment.time for moment in moments] == [0.5 * i for i in range(32)]
    assert np.mean(factors) == pytest.approx(0.6)
    assert factors[:16] == factors[16:]
    assert (factors[0], factors[8]) == (max(factors), min(factors))
    assert 0.2 < min(factors) < 0.21


def test_messages_wait_while_a_link_is_down():
    change = {"kind": "link_down", "links": "host1.*", "at": "500 ms", "for": "2 s"}
    assert arrival(changes=[change]) == pytest.approx(3.0, abs=1e-4)


def test_a_link_goes_down_again_and_again():
    change = link_down("x", 1.0, 0.5, every=2.0)
    moments = list(itertools.islice(change.updates(), 4))
    assert [(moment.time, moment.effect.factor) for moment in moments] == [(1, 0), (1.5, 1), (3, 0), (3.5, 1)]


def test_overlapping_changes_use_the_last_bandwidth_times_all_factors():
    changes = [
        {"kind": "bandwidth_trace", "rows": [["0 s", "*", "1 Mbit/s"]]},
        {"kind": "bandwidth_trace", "rows": [["0 s", "host0.*", "4 Mbit/s"], ["0 s", "host1.*", "4 Mbit/s"]]},
        {"kind": "periodic", "links": "*", "period": "100 s", "low": 0.5, "duty": 0.0001},
    ]
    assert arrival(changes=changes) == pytest.approx(4.0, rel=0.01)


@pytest.mark.parametrize("do_overlap", [False, True])
def test_outage_bookkeeping_is_linear_in_the_number_of_outages(do_overlap):
    class Outage(LinkEffect):
        @property
        def factor(self):
            reads.append(1)
            return self[2]

    reads, state = [], []
    network = SimpleNamespace(
        topology=star(bandwidth=8.0, latency=0.0).build(1),
        set_link=lambda link, **values: state.append(values["bandwidth"]),
    )

    def work(num):
        reads.clear()
        state.clear()
        conditions = LinkConditions(network, lambda _: None, lambda _: None)
        for i in range(num):
            conditions.set(i, [0], Outage(factor=0.0))
            if not do_overlap:
                conditions.set(i, [0], NO_LINK_EFFECT)
        for i in range(num):
            conditions.set(i, [0], NO_LINK_EFFECT)
        assert state == [0.0, 8.0] * (1 if do_overlap else num)
        return len(reads)

    assert work(1000) < 11 * work(100)


def test_zero_bandwidth_beyond_the_heartbeat_timeout_raises_peer_lost():
    rows = [["0 s", "host1.down", "0 bit/s"]]
    with pytest.raises(PeerLost, match=r"no heartbeat for 20 s \(link host1\.down has no bandwidth\)"):
        arrival(changes=[{"kind": "bandwidth_trace", "rows": rows}])


async def wait_for_a_message(node):
    if node.rank < 2:
        await (node.recv(0, tag="x") if node.rank else node.send(1, 7, tag="x"))


async def fail_after_3_s(node):
    await node.sleep(3)
    raise ArithmeticError("no sum")


async def sleep_and_wait_for_nothing(node):
    await node.sleep(3)
    await node.recv(tag="never")


OUTAGE = {"kind": "link_down", "links": "host1.down", "at": "0 s", "for": "21 s"}


@pytest.mark.parametrize(
    ("program", "changes", "seconds"),
    [(wait_for_a_message, [OUTAGE], 20), (fail_after_3_s, [], 3), (sleep_and_wait_for_nothing, [], 3)],
)
def test_a_run_that_fails_has_lasted_until_then(program, changes, seconds):
    outcome = simulate(program, changes=changes)
    assert outcome.error is not None
    assert outcome.time == pytest.approx(seconds)


def test_fatal_outage_error_names_the_heartbeat_timeout_setting():
    error = simulate(wait_for_a_message, changes=[OUTAGE]).error
    assert "real.heartbeat_timeout" in "".join(error.__notes__)
    assert simulate(wait_for_a_message, changes=[OUTAGE], real={"heartbeat_timeout": "22 s"}).error is None


def test_changes_without_end_do_not_keep_a_stuck_run_alive():
    async def program(node):
        await node.recv(tag="never")

    changes = [
        {"kind": "periodic", "links": "*", "period": "1 s", "low": 0.5},
        {"kind": "background", "from": "host0", "to": "host1", "size": "1 kB", "interval": "1 s"},
    ]
    assert isinstance(simulate(program, changes=changes).error, Deadlock)


def test_network_changes_are_recorded_in_the_trace():
    changes = [
        {"kind": "bandwidth_trace", "rows": [["500 ms", "host0.*", "4 Mbit/s"], ["1 s", "host0.*", "8 Mbit/s"]]},
        {"kind": "link_down", "links": ["host1.up", "host1.down"], "at": "700 ms", "for": "100 ms"},
    ]

    async def program(node):
        await node.sleep(2)

    events = simulate(program, changes=changes).network_events
    assert [event[:4] for event in events] == [
        ("change", "host1.up, host1.down: down", 0.7, pytest.approx(0.8)),
        ("change", "host0.*: 4 Mbit/s", 0.5, 1.0),
    ]


# --- jitter and loss ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("distribution", ["exponential", "uniform"])
def test_jitter_delays_each_message_by_its_own_time(distribution):
    change = {"kind": "jitter", "mean": "10 ms", "links": "host0.up", "distribution": distribution}
    times = np.diff([0.0, *arrival(7, num=2000, changes=[change])]) - arrival(7)
    assert times.min() >= -1e-9
    assert times.mean() == pytest.approx(0.01, rel=0.1)
    assert times.std() == pytest.approx(0.01 if distribution == "exponential" else 0.02 / math.sqrt(12), rel=0.1)


def test_jitter_is_for_messages_that_cross_its_links():
    change = {"kind": "jitter", "mean": "10 ms", "links": "host2.*"}
    assert arrival(7, num=5, changes=[change]) == arrival(7, num=5)


def test_a_pair_of_ranks_meets_the_same_jitter_whatever_others_do():
    change = {"kind": "jitter", "mean": "10 ms"}
    alone = arrival(7, num=20, changes=[change])
    times = []

    async def program(node):
        if node.rank == 0:
            for i in range(20):
                await node.send(1, 7, tag=f"m{i}")
        elif node.rank == 1:
            for i in range(20):
                await node.recv(0, tag=f"m{i}")
                times.append(node.now)
        else:
            await node.sleep(0.013)
            for _ in range(5):
                await node.send(0, 7, tag="other")

    simulate(program, changes=[change])
    assert times == pytest.approx(alone, rel=0.05)


def test_loss_caps_a_connection_as_mathis_says():
    change = {"kind": "loss", "probability": 0.01, "links": "host0.up", "segment": "1 kB"}
    topology = {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "50 ms"}
    cap = 8000 / 0.1 * math.sqrt(1.5) / 0.1
    assert arrival(changes=[change], topology=topology) == pytest.approx(0.05 + 8e6 / cap, rel=1e-3)
    times = {}

    async def program(node):
        if node.rank == 0:
            await node.gather(*(node.send(dst, MEGABYTE, tag="x") for dst in (1, 2)))
        else:
            await node.recv(0, tag="x")
            times[node.rank] = node.now

    simulate(program, changes=[change], topology=topology)
    # Each connection has the cap for itself.
    assert times == {rank: pytest.approx(0.05 + 8e6 / cap, rel=1e-3) for rank in (1, 2)}


def test_loss_on_two_links_is_worse_than_on_one():
    loss = PacketLoss((), probability=0.1, segment=1000, timeout=0.2)
    assert loss.rate(2, 0.1) == pytest.approx(8000 / 0.1 * math.sqrt(1.5 / 0.19))
    assert loss.rate(1, 0.0) == math.inf


def mean_time(nbytes, probability, latency):
    """Return how long a message takes on average over a link of unlimited bandwidth [s]."""
    loss, stream = PacketLoss((), probability, segment=1460, timeout=0.2), rng.stream(1, "test")
    on_its_way = 8 * nbytes / loss.rate(1, 2 * latency) if nbytes > loss.window(1) else 0.0
    return latency + on_its_way + np.mean([loss.delay(1, 2 * latency, nbytes, stream) for _ in range(4000)])


@pytest.mark.parametrize(("nbytes", "seconds"), [(4096, 0.07), (5696, 0.09)])
def test_messages_take_as_long_as_in_linux_where_a_fifth_is_lost(nbytes, seconds):
    """The means were measured with Linux' TCP between network namespaces; their latency is assumed."""
    assert mean_time(nbytes, 0.2, latency=0.01) == pytest.approx(seconds, rel=0.2)


@pytest.mark.parametrize("latency", [50e-6, 0.01, 0.1])
def test_messages_take_longer_the_larger_they_are_and_the_more_is_lost(latency):
    sizes, losses = (100, 4000, 5600, 14_000, 100_000, 10**7), (0.001, 0.01, 0.05, 0.2, 0.5)
    times = np.array([[mean_time(nbytes, loss, latency) for nbytes in sizes] for loss in losses])
    assert (times[:, 1:] > 0.85 * times[:, :-1]).all()
    assert (times[1:] > 0.85 * times[:-1]).all()
    assert times[0, 0] == pytest.approx(latency, abs=0.001)


def test_rare_packet_loss_does_not_slow_a_single_burst():
    change = {"kind": "loss", "probability": 1e-6}
    topology = {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "50 ms"}
    assert arrival(MEGABYTE, changes=[change], topology=topology) == pytest.approx(0.05 + 8e6 / 1e9, rel=1e-3)


def test_the_timer_is_doubled_up_to_two_minutes():
    class Unlucky:
        left = 14

        def binomial(self, num, _):
            self.left -= 1
            return num if self.left else 0

        def random(self):
            return 0.0

    timeouts = [min(0.25 * 2**i, 120) for i in range(13)]
    assert PacketLoss((), 0.5, 1460, 0.2).delay(1, 0.05, 100, Unlucky()) == pytest.approx(sum(timeouts))


# --- background -----------------------------------------------------------------------------------------------


def test_background_shares_the_links():
    change = {"kind": "background", "from": "host0", "to": "host2", "size": "500 kB", "interval": "100 s"}
    # Half of the bandwidth until the other has carried 0.5 MB, at 1 s; 0.5 MB are left.
    assert arrival(changes=[change]) == pytest.approx(1.5, abs=1e-3)


def test_background_traffic_follows_its_start_end_and_rate():
    async def program(node):
        await node.sleep(20)

    change = {"kind": "background", "from": "host0", "to": "host1", "size": "100 kB", "rate": "80 kbit/s", "at": "5 s"}
    for until, num in ((None, 2), ("10 s", 1)):
        outcome = simulate(program, changes=[{**change, "until": until}])
        assert {link.name: link.nbytes for link in outcome.links if link.nbytes} == {
            "host0.up": num * 100_000,
            "host1.down": num * 100_000,
        }


def test_excess_background_traffic_is_capped_at_link_capacity():
    async def program(node):
        await node.sleep(1)

    change = {"kind": "background", "from": "host0", "to": "host1", "size": "1 GB", "interval": "1 ms"}
    outcome = simulate(program, changes=[change])
    assert outcome.links[0].nbytes == pytest.approx(1e6, rel=1e-6)


# --- what a scenario may say ----------------------------------------------------------------------------------


def test_changes_survive_a_round_trip():
    changes = [
        {"kind": "bandwidth_trace", "rows": [["1 s", "host1.*", "10 Mbit/s"]]},
        {"kind": "link_down", "links": ["host1.up"], "at": "1 s", "for": "2 s", "every": "1 min"},
        {"kind": "background", "from": "host0", "to": "host1", "size": "1 MB", "rate": "1 Mbit/s"},
        {"kind": "loss", "probability": 0.01},
    ]
    scenario = from_dict({**BASE, "changes": changes, "network": {"model": "fluid", "tcp": "lv08"}})
    assert loads(dump(scenario)) == scenario
    assert scenario.network.tcp == "lv08"


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"kind": "bandwidth_trace"}, "changes.0: expected either rows or path; got neither"),
        ({"kind": "bandwidth_trace", "rows": [["1 s", "*", "1 GBPS"]]}, "write '1 Gbit/s'"),
        (
            {"kind": "latency_trace", "rows": [["2 s", "*", "1 ms"], ["1 s", "*", "1 ms"]]},
            "changes.0.rows: expected times in order; got 1 s after 2 s",
        ),
        ({"kind": "bandwidth_trace", "rows": [["1 s", "wan", "1 bit/s"]]}, "changes.0.rows: no link is called 'wan'"),
        (
            {"kind": "link_down", "links": "*", "at": "1 s", "for": "2 s", "every": "1 s"},
            "changes.0.every: expected more",
        ),
        (
            {"kind": "background", "from": "host0", "to": "host0", "size": "1 B", "rate": "1 bit/s"},
            "changes.0.to: expected",
        ),
        (
            {"kind": "background", "from": "nas", "to": "host0", "size": "1 B", "rate": "1 bit/s"},
            "no host is called 'nas'",
        ),
        ({"kind": "loss", "probability": 0}, "changes.0.probability: expected more than 0; got 0"),
        ({"kind": "jitter", "mean": "0 s"}, "changes.0.mean: expected more than 0"),
    ],
)
def test_a_scenario_with_a_wrong_change_says_what_is_wrong(change, message):
    with pytest.raises(ScenarioError) as caught:
        from_dict({**BASE, "changes": [change]})
    assert message in str(caught.value)


def test_loss_among_too_many_hosts_is_refused_before_the_run():
    scenario = {**BASE, "world_size": 257, "changes": [{"kind": "loss", "probability": 0.1}]}
    with pytest.raises(ScenarioError, match=r"changes.0: .*'loss' .* 65,792 for these 257; expected at most 256 hosts"):
        from_dict(scenario)
    from_dict({**scenario, "hosts": {"ranks_per_host": 2}})


def test_change_factories_refuse_conflicting_arguments():
    with pytest.raises(ValueError, match="interval: expected either interval or rate; got both"):
        background("a", "b", 1.0, interval=1.0, rate=1.0)
    with pytest.raises(ValueError, match="rows: expected either rows or path; got both"):
        bandwidth_trace("file", ((0.0, "*", 1.0),))


def test_link_effect_has_a_readable_string():
    assert str(LinkEffect(bandwidth=1e7)) == "10 Mbit/s"
    assert str(LinkEffect(latency=0.01, factor=0.5)) == "latency 10 ms, x 0.5"
    assert str(LinkEffect(factor=0)) == "down"
