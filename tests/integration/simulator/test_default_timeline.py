"""The default timeline has a budget of events, keeps the steps around faults, and can be explained at any size."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from builders.scenarios import small_scenario, star

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.core.timeline_budget import TIMELINE_EVENTS
from psgdsim.core.trace import TraceEvent
from psgdsim.report.explain.critical_path import CriticalPath
from psgdsim.report.explain.explanation import explain
from psgdsim.report.explain.records import read_run_trace
from psgdsim.report.explain.timeline import read_timeline
from psgdsim.scenario.experiment import build
from psgdsim.scenario.load import from_dict
from psgdsim.sim import fast_paths
from psgdsim.sim.run import run_sim

RING = small_scenario(
    "ring", world_size=8, batch_size=2, max_steps=70,
    data={"kind": "synthetic_classification", "num_samples": 3000, "num_features": 6, "num_classes": 3},
    topology=star("10 Mbit/s", "50 us"), compute={"kind": "lognormal", "median": "10 ms", "sigma": 0.2},
)  # fmt: skip
SIZED = {"model": {"kind": "sized", "parameters": 10_000, "layers": 2, "width": 8}, "data": {"kind": "none"}}


def shares(explanation):
    return {bound.what: bound.part for bound in explanation.bounds}


@pytest.mark.parametrize("world_size", [8, 40], ids=["events", "group clock"])
def test_the_steps_around_a_fault_are_kept(world_size):
    slow = {"kind": "slow", "rank": 1, "at_step": 20, "for": "5 ms", "factor": 3}
    experiment = build(from_dict(RING | {"world_size": world_size, "max_steps": 30, "faults": [slow]}))
    outcome = run_sim(replace(experiment, timeline_events=500))
    steps = {event.step for event in outcome.reports[2].events if event.kind == "compute"}
    assert {1, 19, 20, 21} <= steps <= {*range(1, 6), 18, 19, 20, 21}


@pytest.mark.parametrize(
    "keys",
    [{"target_accuracy": 1.0}, {"strategy": {"kind": "parameter_server", "sync": "async"}, "max_steps": 600}],
    ids=["target", "async"],
)
def test_a_cut_run_says_so_and_is_explained_like_a_full_one(keys, tmp_path):
    said = []
    cut = psgdsim.run(RING | keys, out=tmp_path / "cut", announce=said.append)
    assert any("the timeline has the first" in line for line in said)
    assert sum(map(len, read_timeline(cut.folder).events.values())) < 1.1 * TIMELINE_EVENTS
    full = psgdsim.run(RING | keys | {"trace": "full"}, out=tmp_path / "full")
    assert not read_timeline(full.folder).is_cut
    assert cut.summary["params_sha256"] == full.summary["params_sha256"]
    assert shares(psgdsim.explain(cut)) == pytest.approx(shares(psgdsim.explain(full)), abs=1e-4)
    assert explain(read_run_trace(cut)).later_rounds > 0


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "all_reduce"},
        {"kind": "diloco", "period": 2, "on_peer_loss": "drop"},
        {"kind": "all_reduce", "shard": {"group": 4}},
    ],
    ids=["ring", "votes", "shards"],
)
def test_a_sample_of_many_workers_has_the_whole_critical_path(strategy, monkeypatch):
    def gradients_on_path():
        scenario = RING | SIZED | {"world_size": 400, "max_steps": 2, "strategy": strategy}
        outcome = run_sim(replace(build(from_dict(scenario)), timeline_events=10**6))
        events = {report.rank: report.events for report in outcome.reports if report.events}
        last = max(outcome.rows, key=lambda row: row["time"])
        path = CriticalPath(events).ending_at(last["rank"], last["time"])
        assert all(piece.event for piece in path)
        return len(events), sum(piece.end - piece.start for piece in path if piece.event.kind == "compute")

    num_shown, nanoseconds = gradients_on_path()
    monkeypatch.setattr("psgdsim.sim.group_clock.timeline.MAX_SHOWN", 400)
    assert num_shown < 150
    assert gradients_on_path() == (400, pytest.approx(nanoseconds, rel=1e-6))


def test_a_users_ring_sends_single_messages_only_for_the_timeline():
    own = {"plugins": ["own_parts.naive_methods"], "strategy": {"kind": "naive_diloco", "period": 1}, "max_steps": 8}
    cut = run_sim(replace(build(from_dict(RING | own)), timeline_events=300))
    full = run_sim(build(from_dict(RING | own | {"trace": "full"})))
    assert (cut.ways, full.ways) == (["shortcuts"], [])
    assert cut.time == pytest.approx(full.time, rel=1e-12)
    assert [(each.sent_nbytes, each.digest) for each in cut.reports] == [
        (each.sent_nbytes, each.digest) for each in full.reports
    ]


def test_the_awaited_workers_of_a_long_sample_count_against_the_budget():
    experiment = build(from_dict(RING | SIZED | {"world_size": 4096, "max_steps": 300}))
    outcome = run_sim(replace(experiment, timeline_events=100_000, fills_timeline=True))
    assert 50_000 < sum(len(report.events) for report in outcome.reports) < 120_000


@pytest.mark.parametrize("strategy", ["all_reduce", "d_psgd", "parameter_server", "fedavg"])
def test_explain_finds_the_one_slow_worker_among_many(strategy, tmp_path):
    slow = {"kind": "slow", "rank": 137, "at": "0 s", "factor": 50}
    keys = {"world_size": 200, "max_steps": 3, "strategy": {"kind": strategy}, "faults": [slow]}
    if strategy == "fedavg":
        keys["strategy"] |= {"client_fraction": 1.0, "local_steps": 1}
    run = psgdsim.run(RING | keys, out=tmp_path)
    assert "rank 137" in psgdsim.explain(run).bounds[0].what
    axes = run.plot("timeline").figure.axes[0]
    assert "rank 137" in [label.get_text() for label in axes.get_yticklabels()]
    assert max(axes.get_ylim()) < 30


ONE_LONG_STEP = RING | {"world_size": 34, "max_steps": 1, "timed_as": {"parameters": 1_000_003}}
EQUAL_LINKS = "links host0.up, host1.up and 32 more, alike"


def fault(kind, **target):
    return {"faults": [{"kind": kind, "at": "2 s", "for": "3 s", **target}]}


def downlink(*rows, links="host33.down"):
    return {"changes": [{"kind": "bandwidth_trace", "rows": [[time, links, rate] for time, rate in rows]}]}


def test_equal_links_share_the_blame_for_one_collective(tmp_path):
    assert shares(psgdsim.explain(psgdsim.run(ONE_LONG_STEP, out=tmp_path)))[EQUAL_LINKS] > 0.99


@pytest.mark.parametrize("execution", ["estimated", "exact"])
@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        (fault("cut", links="host33.d*"), "outage of link host33.down"),
        (fault("cut", ranks=[33]), "network partition"),
        (fault("freeze", rank=33), "freeze of rank 33"),
        (
            downlink(("2 s", "0 bit/s"), ("5 s", "10 Mbit/s")) | {"strategy": {"kind": "d_psgd"}},
            "outage of link host33.down",
        ),
    ],
    ids=["cut", "partition", "freeze", "gossip"],
)
def test_explain_names_what_has_stopped_the_workers(keys, cause, execution, tmp_path):
    explanation = psgdsim.explain(psgdsim.run(ONE_LONG_STEP | keys | {"execution": execution}, out=tmp_path))
    assert shares(explanation)[cause] * explanation.seconds == pytest.approx(3, abs=0.1)
    assert marked_edges(explanation, cause) == pytest.approx([2, 5], abs=0.1)


def marked_edges(explanation, cause):
    return [time / 1e9 for *span, name in explanation.marks if name == cause for time in span]


def test_an_estimated_ring_sends_until_each_member_ends_and_marks_each_outage(tmp_path):
    keys = downlink(("1 s", "0 bit/s"), ("2 s", "10 Mbit/s"), ("7 s", "0 bit/s"), ("9 s", "10 Mbit/s"))
    run = psgdsim.run(ONE_LONG_STEP | keys | {"execution": "estimated"}, out=tmp_path)
    ends = dict(zip(run.steps["rank"], run.steps["time"], strict=True))
    assert min(ends.values()) < 8 < max(ends.values())  # the last outage reaches only a few members
    for rank, events in read_timeline(run.folder).events.items():
        assert [event.end for event in events if event.kind == "send"] == pytest.approx([ends[rank]], abs=0.01)
    explanation = psgdsim.explain(run)
    assert marked_edges(explanation, "outage of link host33.down") == pytest.approx([1, 2, 7, 9], abs=0.01)
    assert shares(explanation)[EQUAL_LINKS] * explanation.seconds == pytest.approx(2 * 33 / 34 * 3.2, abs=0.03)


@pytest.mark.parametrize("start", ["1 s", "5 s", "7 s"])
def test_an_outage_takes_nothing_from_the_latency_of_an_estimated_ring(start, tmp_path):
    keys = {"topology": RING["topology"] | {"latency": "10 ms"}, "execution": "estimated"}
    run = psgdsim.run(ONE_LONG_STEP | keys | fault("cut", links="host20.down", at=start), out=tmp_path)
    seconds = shares(psgdsim.explain(run))["latency of messages"] * run.summary["time_s"]
    assert seconds == pytest.approx(2 * 33 * 0.01, abs=0.03)


@pytest.mark.parametrize("rate", ["0 bit/s", "1 Mbit/s"])
def test_disturbed_gossip_shows_the_messages_of_the_exact_run(rate, tmp_path):
    keys = downlink(("2 s", rate), ("5 s", "10 Mbit/s"))

    def arrivals(execution):
        gossip = {"strategy": {"kind": "d_psgd"}, "execution": execution}
        run = psgdsim.run(ONE_LONG_STEP | keys | gossip, out=tmp_path / execution)
        assert ("group clock" in run.summary["ways"]) == (execution == "estimated")
        events = read_timeline(run.folder).events[33]
        return {(event.kind, event.peer): event.end for event in events if event.peer >= 0}

    assert arrivals("estimated") == pytest.approx(arrivals("exact"), abs=0.05)


@pytest.mark.parametrize("category", [{"cat": "Send"}, {}], ids=["unknown", "missing"])
def test_an_event_of_no_known_kind_is_refused(category, tmp_path):
    event = {"ph": "X", "pid": 0, "name": "sum", "ts": 0, "dur": 1} | category
    (tmp_path / "trace.json").write_text(json.dumps({"otherData": {}, "traceEvents": [event]}), encoding="utf-8")
    with pytest.raises(PsgdsimError, match=r"trace.json: .*one of compute, .*; got '\w*'.*traceEvents\[0\]"):
        read_timeline(tmp_path)


@pytest.mark.parametrize(
    "rows", [[("3 s", "1 Mbit/s")], [("0 s", "1 Mbit/s"), ("1 s", "10 Mbit/s")]], ids=["slows down", "recovers"]
)
def test_a_link_that_changes_during_an_estimated_ring_has_the_delay_and_is_always_busy(rows, tmp_path):
    run = psgdsim.run(ONE_LONG_STEP | downlink(*rows) | {"execution": "estimated"}, out=tmp_path)
    undisturbed = 2 * 33 / 34 * 32e6 / 10e6 / run.summary["time_s"]
    found = shares(psgdsim.explain(run))
    assert found["slowdown of link host33.down"] == pytest.approx(1 - undisturbed, abs=0.01)
    assert found[EQUAL_LINKS] == pytest.approx(undisturbed, abs=0.01)
    assert run.summary["links"]["host33.down"]["utilisation"] == pytest.approx(1, abs=0.01)


def test_an_unlimited_link_is_busy_once_it_is_limited(tmp_path):
    topology = RING["topology"] | {"bandwidth": None, "uplink": "10 Mbit/s"}
    keys = downlink(("3 s", "1 Mbit/s")) | {"topology": topology, "execution": "estimated"}
    run = psgdsim.run(ONE_LONG_STEP | keys, out=tmp_path)
    assert run.summary["links"]["host33.down"]["utilisation"] == pytest.approx(1 - 3 / run.summary["time_s"], abs=0.01)


@pytest.mark.parametrize(
    "keys",
    [{"world_size": 34}, {"world_size": 1, "strategy": {"kind": "parameter_server", "sync": "async"}}],
    ids=["ring", "async"],
)
def test_a_freeze_during_a_gradient_makes_no_straggler(keys, tmp_path):
    keys = keys | {"max_steps": 2, "compute": {"kind": "constant", "time": "4 s"}}
    found = shares(psgdsim.explain(psgdsim.run(RING | keys | fault("freeze", rank=0), out=tmp_path)))
    assert (found["freeze of rank 0"], found["gradients"]) == pytest.approx((3 / 11, 8 / 11), abs=0.01)


def test_an_outage_after_the_stored_steps_counts_once(tmp_path):
    keys = {"strategy": {"kind": "d_psgd"}, "max_steps": 140, "execution": "estimated"}
    keys |= downlink(("860 s", "0 bit/s"), ("863 s", "10 Mbit/s"), links="*.down")
    run = psgdsim.run(ONE_LONG_STEP | keys, out=tmp_path)
    assert read_timeline(run.folder).complete_until < 860
    explanation = psgdsim.explain(run)
    share = sum(bound.part for bound in explanation.bounds if "outage" in bound.what)
    assert share * explanation.seconds == pytest.approx(3, abs=0.1)


def test_a_quick_groups_send_does_not_tie_with_a_slow_groups():
    events = {
        rank: [
            TraceEvent("receive", "sum", 0, end, 1, -1 - rank // 2),
            TraceEvent("send", "sum", 0, end, 1, peer=rank ^ 1),
        ]
        for rank, end in enumerate([1, 1, 5, 5])
    }
    [segment] = CriticalPath(events).ending_at(0, 1)
    assert {send.rank for send in segment.ties} == {0, 1}


def test_the_path_has_no_gap_if_the_slowest_sender_escapes_a_delay():
    delays = [TraceEvent("delay", "sum: outage", 2, 5, 1), TraceEvent("delay", "sum: latency", 6, 7, 1)]
    events = {
        0: [TraceEvent("receive", "sum", 0, 4, 1), TraceEvent("send", "sum", 0, 4, 1, peer=1), *delays],
        1: [TraceEvent("receive", "sum", 0, 7, 1), TraceEvent("send", "sum", 0, 1, 1, peer=0)],
    }
    path = CriticalPath(events).ending_at(1, 7)
    assert [(piece.event.name, piece.end / 1e9) for piece in path] == [("sum", 6), ("latency", 7)]


def test_the_stored_timeline_tells_the_groups_of_a_collective_apart(tmp_path):
    keys = {"world_size": 36, "max_steps": 1, "strategy": {"kind": "all_reduce", "shard": {"group": 4}}}
    events = read_timeline(psgdsim.run(RING | SIZED | keys, out=tmp_path).folder).events
    first_gathers = [next(event for event in events[rank] if event.kind == "receive") for rank in range(36)]
    assert [event.peer for event in first_gathers] == [-1 - rank // 4 for rank in range(36)]


def test_both_links_of_a_trees_root_share_the_blame(tmp_path):
    keys = {"strategy": {"kind": "all_reduce", "algorithm": "tree"}, "execution": "estimated"}
    found = shares(psgdsim.explain(psgdsim.run(ONE_LONG_STEP | keys, out=tmp_path)))
    assert found["links host0.up and host0.down"] > 0.99


def test_a_rank_that_freezes_while_it_sends_loses_only_the_time_after_that(tmp_path):
    keys = {"world_size": 1, "strategy": {"kind": "parameter_server"}} | fault("freeze", rank=0, **{"for": "9 s"})
    explanation = psgdsim.explain(psgdsim.run(ONE_LONG_STEP | keys | {"max_steps": 2}, out=tmp_path))
    assert not any("pauses" in name for name in shares(explanation))
    assert shares(explanation)["freeze of rank 0"] * explanation.seconds == pytest.approx(11 - 3.2, abs=0.1)


def test_a_run_that_could_not_use_its_estimates_is_explained_to_its_end(tmp_path, monkeypatch):
    monkeypatch.setattr(fast_paths, "FEW_WORKERS", 0)  # few workers would get no estimates
    keys = {"execution": "estimated", "checkpoint": {"every": "70 steps"}} | fault("freeze", rank=7, at="15 ms")
    run = psgdsim.run(RING | keys, out=tmp_path)
    assert run.summary["engine"] == "event-driven"
    assert read_timeline(run.folder).is_cut
    assert psgdsim.explain(run).later_rounds == 0


def test_a_shard_with_one_more_value_does_not_single_out_a_link(tmp_path):
    keys = {"max_steps": 3, "strategy": {"kind": "all_reduce", "shard": {"stage": 3}}, "execution": "exact"}
    keys |= {"model": {"kind": "sized", "parameters": 60_042, "layers": 6}} | fault("freeze", rank=5, at="1 ms")
    keys |= {"topology": RING["topology"] | {"latency": "1 ms"}}
    found = shares(psgdsim.explain(psgdsim.run(RING | SIZED | keys, out=tmp_path)))
    assert [name for name in found if name.startswith("link")] == ["links host0.up, host1.up and 6 more, alike"]


def test_a_freeze_counts_once_if_two_collectives_wait_for_it(tmp_path):
    scenario = RING | {
        "world_size": 36,
        "max_steps": 1,
        "model": {"kind": "sized", "parameters": 10_740_000, "layers": 6},
        "data": {"kind": "none"},
        "strategy": {"kind": "all_reduce", "shard": {"group": 6, "stage": 3}},
        "topology": star("1 Gbit/s", "1 ms"),
        "compute": {"kind": "constant", "time": "100 ms"},
    }
    healthy = psgdsim.run(scenario, out=tmp_path / "healthy").summary["time_s"]
    explanation = psgdsim.explain(psgdsim.run(scenario | fault("freeze", rank=5, at="700 ms"), out=tmp_path / "run"))
    assert explanation.seconds == pytest.approx(healthy + 3, abs=0.05)
    assert marked_edges(explanation, "freeze of rank 5") == pytest.approx([0.7, 3.7], abs=0.05)


@pytest.mark.parametrize(
    "keys",
    [
        {"world_size": 4},
        {"world_size": 1, "strategy": {"kind": "parameter_server", "sync": "async"}},
        {"world_size": 2, "strategy": {"kind": "d_psgd"}, "topology": RING["topology"] | {"multicast": "relay"}},
        {"strategy": {"kind": "d_psgd"}, "execution": "estimated"},
    ],
    ids=["ring", "async", "relay", "estimated gossip"],
)
def test_explain_gives_jitter_the_time_that_it_adds(keys, tmp_path):
    scenario = ONE_LONG_STEP | {"compute": {"kind": "constant", "time": "10 ms"}} | keys
    jitter = {"changes": [{"kind": "jitter", "mean": "100 ms", "distribution": "uniform"}]}
    healthy = psgdsim.run(scenario, out=tmp_path / "healthy").summary["time_s"]
    explanation = psgdsim.explain(psgdsim.run(scenario | jitter, out=tmp_path / "run"))
    assert shares(explanation)["jitter or loss"] == pytest.approx(1 - healthy / explanation.seconds, rel=0.2)


def test_a_sampled_timeline_has_the_frozen_worker_and_does_not_count_equal_links(tmp_path):
    keys = {"world_size": 200, "execution": "estimated"} | fault("freeze", rank=101)
    run = psgdsim.run(ONE_LONG_STEP | keys, out=tmp_path)
    assert "rank 101" in [label.get_text() for label in run.plot("timeline").figure.axes[0].get_yticklabels()]
    assert psgdsim.explain(run).bounds[0].what.endswith("and others, alike")
