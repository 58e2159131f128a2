"""Simulated groups that leave and join, together with barriers, partitions, restarts and skipped steps."""

from __future__ import annotations

import pytest
from builders.churn import PAIRS, scenario, spec, views
from draws.drawn_jobs import by_group_clock, by_messages

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.scenario.refusals import check_new_experiment
from psgdsim.sim.run import run_sim
from psgdsim.testing import search_faults
from psgdsim.testing.faults import churn_scenario

SIZED = {"model": {"kind": "sized", "parameters": 64, "layers": 1}, "data": {"kind": "none"}}
ISLANDS = spec("diloco", replicas=2)


def run(strategy, faults, **changes):
    return run_sim(build(from_dict(scenario(strategy, faults=faults, **changes))))


def views_of(outcome):
    assert outcome.error is None
    return views(outcome.membership.summary())


def crash(rank, at_step, **keys):
    return {"kind": "crash", "rank": rank, "at_step": at_step, **keys}


def test_two_islands_break_in_one_round_while_the_third_goes_on_to_its_evaluation():
    barriers = {"evaluate": {"every": "1 step"}, "target": {"metric": "train_loss", "value": 0}}
    slow = {"kind": "fixed_slow_set", "time": "30 ms", "delay": "1 s", "ranks": [0, 4]}
    faults = [{"kind": "crash", "rank": 1, "at": "0.5 s"}, {"kind": "crash", "rank": 6, "at": "1.5 s"}]
    got = run(spec("diloco", replicas=4), faults, world_size=12, max_steps=4, compute=slow, **barriers)
    assert views_of(got) == [(0, list(range(12))), (3, [8, 9, 10, 11])]
    assert [len(report.rows) for report in got.reports] == [0] * 4 + [1] * 4 + [4] * 4
    assert [row["step"] for row in got.evals] == [4]


def test_a_cut_through_an_island_takes_it_out_until_the_cut_ends():
    cut = {"kind": "cut", "ranks": [1], "at_step": 2, "for": "300 ms"}
    got = run(spec("diloco", **PAIRS), [cut], real={"heartbeat_timeout": "200 ms"}, **SIZED)
    assert [members for _, members in views_of(got)] == [[0, 1, 2, 3], [2, 3], [0, 1, 2, 3]]


def test_the_run_fails_once_each_group_has_lost_a_rank():
    got = run(spec("all_reduce", **PAIRS), [crash(0, 2), crash(3, 4)], **SIZED)
    assert "no whole group of 2 ranks is left that has the model of step 3" in str(got.error)


def test_a_restart_waits_for_a_whole_group_which_may_read_the_checkpoint_of_another():
    faults = [crash(0, 2, restart_after="5 s"), crash(3, 6)]
    got = run(spec("all_reduce", **PAIRS), faults, checkpoint={"every": "4 steps"}, **SIZED)
    assert views_of(got) == [(0, [0, 1, 2, 3]), (1, [2, 3]), (4, []), (4, [0, 1])]
    assert 5 < got.membership.changes[-1].time < 5.1


def test_skipped_local_steps_are_no_votes_and_a_broken_group_stops_no_skip():
    strategy = spec("diloco", **PAIRS, period=12)
    full, skipped = (run(strategy, [crash(0, 2)], max_steps=36, trace=trace, **SIZED) for trace in ("full", "steps"))
    assert set(skipped.ways) > set(full.ways)
    assert skipped.time == pytest.approx(full.time)
    assert skipped.membership.summary()["mean_workers"] == full.membership.summary()["mean_workers"] == 2


def test_a_run_resumes_while_a_group_is_broken(tmp_path):
    given = scenario(ISLANDS, faults=[crash(1, 2, restart_at_step=13)], checkpoint={"every": "4 steps"})
    whole = psgdsim.run(given, out=tmp_path / "whole")
    part = psgdsim.run(given | {"max_steps": 8}, out=tmp_path / "part")
    resumed = psgdsim.resume(part.folder, overrides="max_steps=16")
    assert resumed.summary["params_sha256"] == whole.summary["params_sha256"]


def test_the_search_for_faults_finds_no_flaw():
    sharded = churn_scenario(spec("diloco", **PAIRS), 4) | {"timed_as": {"parameters": 4, "layers": 1}}
    assert search_faults([sharded], 6) is None


def test_a_min_workers_that_one_group_meets_is_refused(tmp_path):
    with pytest.raises(ScenarioError, match="the size of a group, 2, because it counts ranks"):
        psgdsim.run(scenario(ISLANDS | {"min_workers": 2}), out=tmp_path / "run")


@pytest.mark.parametrize("engine", [by_group_clock, by_messages])
@pytest.mark.parametrize("settings", [{}, {"shard": {"group": 2}}, {"bucket_size": "1 kB"}], ids=str)
def test_a_gradient_that_a_loss_interrupts_counts_no_samples(engine, settings):
    faults = [{"kind": "crash", "rank": 3, "at": "1.6 s"}]
    compute = {"kind": "constant", "time": "1 s"}
    got = engine(scenario(spec("all_reduce", **settings), faults=faults, compute=compute, max_steps=3, **SIZED))
    assert [row["samples"] for row in got.reports[0].rows] == [4, 4, 4]
    assert got.reports[3].samples == 4


def test_only_whole_sharded_islands_can_lie():
    def lying(*ranks, **changes):
        faults = [{"kind": "byzantine", "ranks": list(ranks), "noise": 0.1}]
        large = {"parameters": 64, "layers": 1, "width": 4}
        return build(
            from_dict(scenario(spec("diloco", **PAIRS), faults=faults, timed_as=large, max_steps=1, **changes))
        )

    with pytest.raises(ScenarioError, match=r"faults.0.ranks: expected whole islands .* got rank 2 without rank 3"):
        lying(0, 1, 2, execution="exact")
    with pytest.raises(ScenarioError, match=r"faults.0.ranks: expected whole islands"):
        check_new_experiment(lying(0, 1, 2, execution="batched"))
    assert len({report.digest for report in run_sim(lying(2, 3)).reports}) == 1


@pytest.mark.parametrize("kind", ["streaming_diloco", "decoupled_diloco"])
def test_both_models_need_an_array_for_each_fragment_if_workers_may_be_lost(kind):
    large = {"parameters": 640, "layers": 3, "width": 4}
    with pytest.raises(ScenarioError, match=r"strategy.fragments: expected at most 2; got 3"):
        run({"kind": kind, "period": 4, "fragments": 3}, [crash(0, 2)], timed_as=large)
