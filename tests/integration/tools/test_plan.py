"""A whole plan, against the runs that it speaks of."""

from __future__ import annotations

import csv
from pathlib import Path

import pytest
from builders.scenarios import star

import psgdsim
from psgdsim.report.html import save_report
from psgdsim.report.plots.dispatch import plot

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


@pytest.mark.real
@pytest.mark.parametrize("timed_as", [None, {"parameters": 3000, "layers": 2, "width": 30}], ids=["own", "timed_as"])
def test_the_winner_takes_the_time_that_the_plan_says_and_the_plan_resumes(timed_as, tiny, tmp_path):
    settings = tiny | PROBLEM | {"timed_as": timed_as, "sweep": {"settings": METHODS}}
    arguments = {"over": {"topology.bandwidth": "100 kbit/s,1 Mbit/s,100 Mbit/s"}, "seeds": 2, "out": tmp_path / "plan"}
    arguments["wider"] = ["model={kind: mlp, hidden: [12]}"] * bool(timed_as)
    found = psgdsim.plan(settings, metric="f1", **arguments)
    assert [set(points) for points in found.points] == [{"all-reduce", "local SGD", "server"}] * 3
    assert found.ranges[0].method == "local SGD"
    assert timed_as or len(str(found).splitlines()) <= 20
    assert (found.points[0]["local SGD"].wider is not None) == ("breaks even" in str(found)) == bool(timed_as)
    assert "left out: unfit: " in str(found)
    assert "<svg" in (found.folder / "plan.svg").read_text()
    assert b"/FontFile2" in (found.folder / "plan.pdf").read_bytes()

    compared = psgdsim.compare(found.folder)
    for part, points in zip(compared.parts, found.points, strict=True):
        times = {compared.rows[i].settings["method"]: compared.rows[i].measures[compared.by].mean for i in part}
        assert [*times] == [*points]
        assert times == pytest.approx({name: sum(each.times) / len(each.times) for name, each in points.items()})
    for index, part in enumerate(compared.parts):
        assert [compared.rows[i].settings["method"] for i in part[1:] if not compared.behind[i]] == [
            method for method in found.methods(index) if method in (*found.rivals(index), *found.undecided(index))
        ]
    assert not any("repeat the" in remark for remark in compared.remarks)
    assert "answer: 100 kbit/s" in save_report(found.folder, out=tmp_path / "plan.html").read_text()

    assert plot(found.folder).get_xlabel().startswith("bandwidth")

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


@pytest.mark.real
def test_a_plan_fits_its_baseline_to_two_sites(tiny, tmp_path, monkeypatch):
    monkeypatch.setattr("psgdsim.planning.figure.save", lambda *_: None)
    far = {"bottleneck_bandwidth": "10 Gbit/s", "bottleneck_latency": "40 ms"}
    settings = tiny | PROBLEM | {"world_size": 4, "max_steps": 4, "sweep": {"settings": [{"name": "all-reduce"}]}}
    settings["topology"] = {"kind": "dumbbell", "bandwidth": "10 Gbit/s", "latency": "0 s", **far}
    said = []
    found = psgdsim.plan(settings, target_loss=9, seeds=1, out=tmp_path, jobs=1, announce=said.append)
    # A step computes for 5 ms, and must cross the long link once.
    assert found.points[0]["all-reduce"].per_step("time") == pytest.approx(0.045, rel=0.01)
    text = Path(found, "plan.txt").read_text(encoding="utf-8")
    assert "the network has 2 sites of 2 workers\nall-reduce algorithms: recursive_doubling for all-reduce" in text
    # NCCL's tree crosses that link twice.
    assert f"(PyTorch DDP), with {85 / 45:.3g} times the winner's time using the library's algorithm (tree)" in str(
        found
    )
    tree = psgdsim.run(tmp_path / "winner.yaml", overrides=["strategy.algorithm=tree"], out=tmp_path / "tree")
    assert found.library_cost(found.shipped(0), 0) == pytest.approx(tree.summary["time_s"], rel=0.01)
    assert "runs: 0; timing the algorithms of all-reduce (1 of 1)" in said


@pytest.mark.real
def test_compare_and_report_rank_by_bytes_if_the_plan_does(tiny, tmp_path):
    settings = tiny | PROBLEM | {"max_steps": 16, "sweep": {"settings": METHODS[:2]}}
    settings["topology"] = star("100 Mbit/s", "1 ms")
    found = psgdsim.plan(settings, minimise="bytes", target=0.2, seeds=1, out=tmp_path / "plan", jobs=1)
    compared = psgdsim.compare(found.folder)
    sent = {row.settings["method"]: 1e6 * row.measures[compared.by].mean for row in compared.rows}
    assert [*sent] == [*found.points[0]]
    assert [*sent.values()] == pytest.approx([each.nbytes[0] for each in found.points[0].values()])
    assert "the best first by bytes to" in save_report(found.folder, out=tmp_path / "plan.html").read_text()
    assert "arrives at the first evaluation" in str(found)


@pytest.mark.real
def test_a_plan_says_where_runs_fail_and_where_faults_come_too_late(tiny, tmp_path):
    own = {"kind": "local_sgd", "period": 4, "on_peer_loss": "drop"}
    faults = [{"kind": "crash", "rank": 0, "at": "1 h"}, {"kind": "crash", "rank": 1, "at": "10 ms"}]
    settings = tiny | PROBLEM | {"strategy": own, "faults": faults, "sweep": {"settings": [{"name": "all-reduce"}]}}
    settings["sweep"]["settings"][0]["strategy"] = {"kind": "all_reduce", "on_peer_loss": "drop"}
    settings |= {"max_steps": 8, "optimizer": {"kind": "sgd", "learning_rate": 0.03}}
    found = psgdsim.plan(settings, {"faults.0.at": "1 ms,1 h"}, seeds=1, out=tmp_path / "plan", jobs=1)
    notes = "\n".join(found.notes)
    assert "failed at 1 ms: all-reduce, your local_sgd: " in notes
    assert "this has changed nothing: faults.0 (crash)" in notes
    assert "the scenario as written " in notes
    assert "with one seed" in notes
