"""Simulated workers that leave and join without a server: faults, their cost, and the other features."""

from __future__ import annotations

import json
import signal

import numpy as np
import pytest
from builders.churn import STRATEGIES, scenario, spec, views
from builders.scenarios import star
from harness.stopped_runs import even_if_stopped

import psgdsim
from psgdsim.base.errors import RankFailed, ScenarioError
from psgdsim.report.explain import explain
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.run import run_sim
from psgdsim.testing.training import run_scenario

NEAR = {"coordinator_latency": "0 s"}
TIMEOUT = {"heartbeat_timeout": "200 ms", **NEAR}
FEEDBACK = {"kind": "error_feedback", "codec": {"kind": "top_k", "k": 2}}


def run(strategy=None, **changes):
    """Return the outcome and its `membership` entry."""
    outcome = run_scenario(scenario(strategy or spec("all_reduce"), **changes))
    return outcome, outcome.membership.summary()


def digests(outcome):
    return {outcome.reports[rank].digest for rank in outcome.membership.members}


@pytest.mark.parametrize("kind", STRATEGIES)
def test_without_faults_the_values_and_bytes_are_those_of_fail(kind):
    (got, found), plain = run(spec(kind), faults=[]), run_scenario(scenario(spec(kind, on_peer_loss="fail"), faults=[]))
    assert [(each.digest, each.sent_nbytes, each.unread) for each in got.reports] == [
        (each.digest, each.sent_nbytes, 0) for each in plain.reports
    ]
    assert (len(found["views"]), found["efficiency"]) == (1, pytest.approx(1))


def test_waiting_for_a_worker_changes_only_the_time():
    faults = [{"kind": "crash", "rank": 0, "at_step": 6, "restart_after": "1 s"}]
    (got, found), (calm, _) = (
        run(spec("all_reduce", on_peer_loss="wait"), faults=faults, real=NEAR),
        run(faults=[], real=NEAR),
    )
    assert digests(got) == digests(calm)
    assert got.time == pytest.approx(calm.time + found["detect_s"] + found["recover_s"])
    assert (found["steps_repeated"], found["efficiency"]) == (1, pytest.approx(calm.time / got.time))
    assert 1 < found["recover_s"] < 1.02


def test_training_pauses_below_the_quorum_until_a_worker_joins():
    faults = [{"kind": "join", "rank": 3, "at": "5 s"}, {"kind": "crash", "rank": 1, "at_step": 3}]
    _, found = run(spec("diloco", min_workers=3), faults=faults)
    assert views(found) == [(0, [0, 1, 2]), (3, [0, 2, 3])]
    assert 5 < found["views"][1]["time"] < 5.02


@pytest.mark.parametrize(("length", "num_views"), [("150 ms", 1), ("300 ms", 3)])
@pytest.mark.parametrize("fault", [{"kind": "freeze", "rank": 0}, {"kind": "cut", "ranks": [0]}], ids=["freeze", "cut"])
def test_the_timeout_decides_whether_an_outage_is_a_loss(fault, length, num_views):
    got, found = run(faults=[{**fault, "at_step": 4, "for": length}], real=TIMEOUT)
    assert (len(found["views"]), got.membership.members, len(digests(got))) == (num_views, (0, 1, 2, 3), 1)
    assert found["detect_s"] == pytest.approx(0.2 * (num_views > 1))


def test_a_partition_leaves_one_group_that_continues():
    got, found = run(faults=[{"kind": "cut", "ranks": [2, 3], "at_step": 4}], real=TIMEOUT)
    assert views(found) == [(0, [0, 1, 2, 3]), (3, [0, 1])]
    assert [report.rows[-1]["step"] for report in got.reports] == [16, 16, 3, 3]


def test_the_copy_takes_time_and_bytes_and_may_outlast_the_timeout():
    model, slow = {"kind": "quadratic", "dim": 1000}, star("64 kbit/s", "1 ms")
    faults = [{"kind": "join", "rank": 3, "at_step": 5}]
    got, found = run(spec("diloco"), model=model, data={"kind": "none"}, topology=slow, faults=faults, real=TIMEOUT)
    nbytes = sum(event.nbytes for event in got.reports[0].events if event.name == "state.2")
    assert 3 * 4000 < nbytes < 3 * 4000 + 1500  # the model once, its momentum and the outer momentum
    assert found["recover_s"] == pytest.approx(nbytes * 8 / 64e3, rel=0.01)
    assert (views(found), len(digests(got))) == ([(0, [0, 1, 2]), (4, [0, 1, 2, 3])], 1)


def test_error_feedback_does_not_enlarge_the_state_transfer():
    runs = (run(codec=codec)[0] for codec in (FEEDBACK, FEEDBACK["codec"]))
    got, plain = ([event.nbytes for event in each.reports[1].events if "state." in event.name] for each in runs)
    assert got == plain != []


def test_fresh_weights_never_replace_the_model():
    faults = [{"kind": "join", "rank": 1, "at_step": 5}]
    _, found = run(world_size=2, faults=faults)
    during = found["views"][1]["time"] - found["recover_s"] / 2
    faults += [{"kind": "crash", "rank": 0, "at": f"{during} s", "restart_after": "1 ms"}]
    failed = run_sim(build(from_dict(scenario(spec("all_reduce"), world_size=2, faults=faults))))
    assert isinstance(failed.error, RankFailed)
    assert "no worker is left that has the model of step 4" in str(failed.error)


@pytest.mark.parametrize(
    ("strategy", "codec"),
    [
        (spec("all_reduce"), FEEDBACK),
        (spec("all_reduce", double_buffer=True), {"kind": "cast", "dtype": "float16"}),
        (spec("local_sgd", post_local=4, buffers="average"), {"kind": "power_sgd"}),
        (spec("streaming_diloco", delay=3), FEEDBACK),
        (spec("diloco", outer_optimizer={"kind": "adam", "learning_rate": 0.01}), FEEDBACK),
    ],
    ids=lambda each: each["kind"],
)
def test_replicas_stay_equal_with_state_in_codecs_and_in_flight(strategy, codec):
    got, _ = run(strategy, codec=codec, evaluate={"every": "1 step", "metrics": ["replica_distance"]})
    assert (got.membership.members, len(digests(got))) == ((0, 1, 3), 1)
    assert len(got.evals) >= 4
    assert got.evals[-1]["step"] == 16
    assert max(row["replica_distance"] for row in got.evals) < 1e-6


@pytest.mark.parametrize("stop", [{"max_time": "300 ms"}, {"target": {"metric": "train_loss", "value": 1e9}}])
@pytest.mark.parametrize("kind", ["streaming_diloco", "sgp"])
def test_other_stop_rules_end_the_run_for_waiting_workers_too(kind, stop):
    got, _ = run(spec(kind), faults=[{"kind": "join", "rank": 0, "at": "1 h"}], **stop)
    assert got.evals[-1]["step"] == got.reports[1].rows[-1]["step"] < 16
    assert got.reports[0].rows == []


def test_a_worker_may_crash_in_the_step_in_which_it_joins():
    got, found = run(faults=[{"kind": "join", "rank": 3, "at_step": 5}, {"kind": "crash", "rank": 3, "at_step": 5}])
    assert (views(found)[-1], got.reports[3].rows) == ((4, [0, 1, 2]), [])


def test_a_pause_that_cannot_end_fails_at_once():
    with pytest.raises(RankFailed, match="min_workers is 4, and rank 3 may only join at a later step"):
        run(spec("all_reduce", min_workers=4), faults=[{"kind": "join", "rank": 3, "at_step": 3}])


def test_a_sweep_trains_again_for_a_network_that_evicts_a_worker(tmp_path):
    down = [{"kind": "link_down", "links": "host1.*", "at": "100 ms", "for": "1 s"}]
    given = scenario(
        spec("all_reduce"), faults=[], real=TIMEOUT, sweep={"settings": [{"changes": []}, {"changes": down}]}
    )
    runs = psgdsim.sweep(given, out=tmp_path / "sweep", jobs=1).runs
    assert len({each.summary["params_sha256"] for each in runs}) == 2


def test_many_workers():
    got, found = run(spec("diloco", algorithm="tree"), world_size=65, batch_size=1, max_steps=12)
    assert ([len(members) for _, members in views(found)], len(digests(got))) == ([64, 63, 64, 65], 1)


def test_a_small_model_on_the_clock_of_a_large_one():
    (got, found), (plain, expected) = run(spec("diloco"), timed_as={"parameters": 100_000}), run(spec("diloco"))
    assert (views(found), got.evals[-1]["train_loss"]) == (views(expected), plain.evals[-1]["train_loss"])
    assert found["recover_s"] > 2 * 3 * 400_000 * 8 / 1e6


@pytest.mark.parametrize("last", [4, 6, 15])
def test_a_resumed_run_equals_an_unbroken_one(last, tmp_path):
    def interrupt(_time, step, *_):
        if step == last:
            signal.raise_signal(signal.SIGTERM)

    saved = scenario(spec("diloco"), codec=FEEDBACK, checkpoint={"every": "1 step"})
    whole = psgdsim.run(saved, out=tmp_path / "whole")
    resumed = psgdsim.resume(even_if_stopped(psgdsim.run, saved, out=tmp_path / "parts", progress=interrupt).folder)
    for key in ("params_sha256", "time_s", "bytes", "membership"):
        assert resumed.summary[key] == whole.summary[key]
    assert resumed.evals["step"].tolist() == [8, 12, 16]  # steps 5, 10 and 15 wait for the end of their round


def test_the_timeline_shows_the_members_and_explain_names_recovery(tmp_path):
    faults = [{"kind": "freeze", "rank": 2, "at_step": 4}]
    done = psgdsim.run(
        scenario(spec("all_reduce"), faults=faults, real={"heartbeat_timeout": "2 s"}), out=tmp_path / "r"
    )
    events = json.loads((done.folder / "trace.json").read_text())["traceEvents"]
    assert [event["name"] for event in events if event.get("cat") == "change"] == ["without 2"]
    assert done.steps["members"][done.steps["rank"] == 0].tolist() == [4] * 3 + [3] * 13
    limit = explain(done.folder).limit
    assert (limit.what, limit.part) == (
        "recovery from lost workers, and joins",
        pytest.approx(2 / done.summary["time_s"]),
    )


# --- availability ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "strategy",
    [spec("d_psgd"), {"kind": "fedavg", "on_peer_loss": "drop", "quorum": 0.5}],
    ids=lambda each: each["kind"],
)
def test_a_trace_has_the_effect_of_its_crashes(strategy, tmp_path):
    (path := tmp_path / "spot.csv").write_text("t,worker,up\n0.1,1,0\n0.35,1,1\n0.4,2,0\n")
    crashes = [
        {"kind": "crash", "rank": 1, "at": "0.1 s", "restart_after": "0.25 s"},
        {"kind": "crash", "rank": 2, "at": "0.4 s"},
    ]
    got, expected, calm = (
        run_scenario(scenario(strategy, faults=faults))
        for faults in ([{"kind": "availability", "path": str(path)}], crashes, [])
    )
    assert got.evals == expected.evals != calm.evals
    assert np.isfinite(got.evals[-1]["train_loss"])


@pytest.mark.parametrize(
    ("row", "message"),
    [("1,4,0", r"faults.0.path: .*spot.csv:2: worker: expected a rank of 0 to 3; got 4"), ("1,2,gone", "up or down")],
)
def test_a_bad_trace_is_refused_with_its_line(row, message, tmp_path):
    (path := tmp_path / "spot.csv").write_text(f"t,worker,up\n{row}\n")
    with pytest.raises(ScenarioError, match=message):
        run(faults=[{"kind": "availability", "path": str(path)}])


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"strategy": {"kind": "all_reduce"}}, "faults.0.restart_at_step: expected a strategy without a server that"),
        ({"strategy": {"kind": "sgp", "min_workers": 2}}, "min_workers: expected on_peer_loss drop or wait"),
        ({"strategy": spec("sgp", min_workers=5)}, r"min_workers: expected at most world_size \(4\); got 5"),
        ({"strategy": spec("all_reduce", redundancy=2)}, "on_peer_loss: expected fail with redundancy"),
        ({"strategy": spec("diloco", replicas=4)}, "expected a whole group of 4 ranks that is there from the start"),
        ({"faults": [{"kind": "join", "rank": 1}]}, "faults.0: expected either at or at_step; got neither"),
        ({"faults": [{"kind": "join", "rank": i, "at_step": 2} for i in range(4)]}, "all of them join later"),
        ({"faults": [{"kind": "crash", "rank": 1, "at_step": 3, "restart_at_step": 3}]}, "a step after at_step"),
    ],
)
def test_settings_that_do_not_fit_are_refused(changes, message):
    with pytest.raises(ScenarioError, match=message):
        from_dict({**scenario(spec("all_reduce")), **changes})
