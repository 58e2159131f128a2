"""A whole plan, against the runs that it speaks of."""

from __future__ import annotations

import csv

import pytest

import psgdsim
from psgdsim import scenario
from psgdsim.planning.clock import Clocks

PROBLEM = {
    "model": {"kind": "softmax_regression"},
    "world_size": 2,
    "optimizer": {"kind": "sgd", "learning_rate": 0.3},
    "compute": {"kind": "constant", "time": "5 ms"},
    "strategy": {"kind": "all_reduce"},
    "max_steps": 48,
    "evaluate": {"every": "4 steps"},
}
METHODS = [
    {"name": "local SGD", "strategy": {"kind": "local_sgd", "period": 4}},
    {"name": "server", "strategy": {"kind": "parameter_server", "sync": "async"}},
    {"name": "unfit", "strategy": {"kind": "gradient_coding", "stragglers": 5}},
]


@pytest.mark.parametrize(
    "strategy",
    [
        "{kind: all_reduce}",
        "{kind: streaming_diloco, period: 6, delay: 2}",
        "{kind: local_sgd, period: 4, post_local: 24}",
    ],
)
def test_the_clock_predicts_a_long_run_also_after_a_warm_up(strategy, tiny, tmp_path):
    resolved = scenario.read(tiny | PROBLEM, [f"strategy={strategy}", "max_steps=70"])
    run = psgdsim.run(resolved, out=tmp_path / "run")
    steps, clocks = run.steps, Clocks([resolved])
    for step in (5, 20, 67):
        rows = steps["step"] == step
        expected = steps["time"][rows].max(), steps["bytes"][rows].sum()
        assert clocks.cost(0, step, run) == pytest.approx(expected)


@pytest.mark.real
@pytest.mark.parametrize("timed_as", [None, {"parameters": 3000, "layers": 2, "width": 30}], ids=["own", "timed_as"])
def test_the_winner_takes_the_time_that_the_plan_says_and_the_plan_resumes(timed_as, tiny, tmp_path):
    settings = tiny | PROBLEM | {"timed_as": timed_as, "sweep": {"settings": METHODS}}
    arguments = {"over": {"topology.bandwidth": "100 kbit/s,1 Mbit/s,100 Mbit/s"}, "seeds": 2, "out": tmp_path / "plan"}
    found = psgdsim.plan(settings, metric="f1", **arguments)
    assert [set(points) for points in found.points] == [{"all-reduce", "local SGD", "server"}] * 3
    assert found.ranges[0].method == "local SGD"
    assert len(str(found).splitlines()) <= 15
    assert "left out: unfit: " in str(found)
    assert "<svg" in (found.folder / "plan.svg").read_text()
    assert b"/FontFile2" in (found.folder / "plan.pdf").read_bytes()

    compared = psgdsim.compare(found.folder)
    assert not {"max_steps", "checkpoint"} & {key for row in compared.rows for key in row.settings}
    assert max(row.num for row in compared.rows) == 2
    assert not any("repeat the" in remark for remark in compared.remarks)
    assert any("plan.csv" in remark for remark in compared.remarks) == (timed_as is not None)

    winner = next(iter(found.points[2].values()))
    run = psgdsim.run(found.folder / "winner.yaml", out=tmp_path / "winner").summary
    assert run["ended_by"] == "target"
    assert (run["time_s"], run["bytes"]["total"]) == pytest.approx((winner.times[0], winner.nbytes[0]))
    with (found.folder / "plan.csv").open(newline="") as file:
        firsts = [row for row in csv.DictReader(file) if row["place"] == row["run"] == "1"]
    assert float(firsts[2]["time_s"]) == winner.times[0]

    runs = {file: file.stat().st_mtime_ns for file in found.folder.glob("*/summary.json")}
    assert any("continued_from" in file.read_text() for file in runs)
    assert psgdsim.plan(settings, metric="f1", **arguments).points == found.points
    assert {file: file.stat().st_mtime_ns for file in found.folder.glob("*/summary.json")} == runs
