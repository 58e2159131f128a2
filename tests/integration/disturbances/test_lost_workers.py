"""Summaries name the lost workers and the rounds that they missed."""

from __future__ import annotations

import json
import math

import pytest
from builders.churn import scenario, spec

import psgdsim
from psgdsim.core.views.downtimes import DowntimeLog, WorkerDowntime
from psgdsim.core.views.history import MissedSteps, ViewChange, ViewHistory
from psgdsim.report.summary import summary_rows
from psgdsim.runs.results.totals import STATUS_KEY, RunTotals

CRASH = {"kind": "crash", "rank": 1, "at_step": 6, "restart_after": "1 s"}


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        (scenario(spec("all_reduce")), "rank 0 missed rounds 3 to 8; rank 2 missed rounds 14 to 16 (not back)"),
        (scenario(spec("diloco"), max_steps=15), "rank 0 missed rounds 1 to 2; rank 2 missed round 4 (not back)"),
        (
            scenario(spec("all_reduce", on_peer_loss="wait"), faults=[CRASH]),
            "rank 1 left after round 5 and missed none",
        ),
        (scenario(spec("all_reduce"), faults=[]), None),
    ],
)
def test_an_elastic_run_counts_votes(tmp_path, given, expected):
    summary = psgdsim.run(given, out=tmp_path / "run").summary
    assert summary_rows(summary, {}).get("lost workers") == expected


@pytest.mark.parametrize(
    ("fault", "back"),
    [
        ({"kind": "crash", "rank": 1, "restart_after": "250 ms"}, 0.375),
        ({"kind": "freeze", "rank": 1, "for": "250 ms"}, 0.375),
        ({"kind": "cut", "ranks": [1], "for": "250 ms"}, 0.375),
        ({"kind": "cut", "ranks": [1]}, math.inf),
    ],
)
def test_a_server_counts_its_steps_from_the_start_of_the_silence(tmp_path, fault, back):
    strategy = {"kind": "parameter_server", "on_peer_loss": "drop"}
    given = scenario(strategy, faults=[{**fault, "at": "125 ms"}], real={"heartbeat_timeout": "125 ms"})
    run = psgdsim.run(given, out=tmp_path / "run")
    ends = run.steps["time"][run.steps["rank"] == 4]
    (loss,) = run.summary["lost_workers"]
    assert loss["after_round"] == sum(ends <= 0.125) > 0
    assert loss["missed_rounds"] == sum((ends > 0.125) & (ends <= back)) > 0
    assert RunTotals.from_summary(run.summary).downtimes == [WorkerDowntime(1, 0.125, back)]


def test_steps_that_a_restart_has_undone_are_not_missed():
    views = [(0, (0, 1, 2), ()), (3, (0, 1), (2,)), (8, (0,), (1,)), (5, (), (0,)), (5, (0, 1), ())]
    changes = [ViewChange(0.0, step, members, False, 0.0, 0.0, lost) for step, members, lost in views]
    assert ViewHistory.resumed(3, 10, changes, [0, 1]).gaps() == [
        MissedSteps(3, 10, False, (2,)),
        MissedSteps(5, 5, True, (0, 1)),
    ]


def test_a_killed_run_resumes_with_the_downtimes_before_its_checkpoint():
    status = RunTotals(
        downtimes=[WorkerDowntime(0, 1.0, 2.0), WorkerDowntime(1, 3.0), WorkerDowntime(2, 6.0, 7.0)]
    ).status_entry()
    downtimes = DowntimeLog(RunTotals.from_summary({STATUS_KEY: json.loads(json.dumps(status))}).downtimes)
    downtimes.record_restart(5.0)
    assert list(downtimes) == [WorkerDowntime(0, 1.0, 2.0), WorkerDowntime(1, 3.0, 5.0)]
