"""Speed-ups: which samples count, and which run is the baseline."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest
from builders.finished_run import SCENARIO, write_run
from builders.scenarios import SIZED, star

import psgdsim
from psgdsim.errors import PsgdsimError
from psgdsim.report import speedups
from psgdsim.runs.sweeps.table import SweepRecord
from psgdsim.strategies import Strategy
from psgdsim.strategies.sync.all_reduce import all_reduce


def compared(*runs) -> list[float]:
    return sorted(row.measures["speed-up"].mean for row in psgdsim.compare(*runs).rows)


@pytest.mark.parametrize(("redundancy", "num_models"), [(1, 3), (2, 1), (3, 1)])
def test_a_sample_counts_once_and_a_speed_up_is_that_of_one_model(tmp_path, redundancy, num_models):
    alone = psgdsim.run(SIZED, overrides={"world_size": 1}, out=tmp_path / "alone")
    coded = {"strategy": {"kind": "coded_shuffle", "redundancy": redundancy}}
    run = psgdsim.run(SIZED, overrides=coded, out=tmp_path / "coded")
    assert run.summary["samples"] == 4 * 3 * 16 * num_models
    assert speedups([run], alone)[3] == pytest.approx(3 / redundancy / num_models, rel=1e-4)
    assert speedups([run], alone, all_models=True)[3] == pytest.approx(3 / redundancy, rel=1e-4)


def test_a_guessed_redundancy_is_named(tmp_path):
    def undeclared() -> Strategy:
        """Compute each sample twice."""
        strategy = all_reduce(algorithm="broadcast", redundancy=2)
        return replace(strategy, steps=replace(strategy.steps, redundancy=None))

    psgdsim.register_strategy("undeclared_for_test")(undeclared)
    run = psgdsim.run(SIZED | {"strategy": {"kind": "undeclared_for_test"}}, out=tmp_path)
    assert run.summary["samples"] == 4 * 3 * 16
    assert any("Steps(redundancy=...)" in line for line in run.summary["remarks"])


@pytest.mark.parametrize(
    ("changes", "compute", "gradients"),
    [
        ({}, 0.1, 4),  # each of four nodes multicasts its gradient
        ({"strategy.algorithm": "ring"}, 0.1, 6),  # each sends 2 * 3/4 of one
        ({"strategy": {"kind": "coded_shuffle", "code": "ccdc", "redundancy": 3}}, 0.3, 4 / 3),
    ],
    ids=["plain", "ring", "ccdc"],
)
def test_a_step_on_the_shared_medium_takes_its_computation_and_its_bytes(tmp_path, changes, compute, gradients):
    slow = {"topology.kind": "shared_medium", "topology.bandwidth": "10 Mbit/s", "network.tcp": "none"}
    summary = psgdsim.run("ccdc_speedup", overrides=slow | changes, out=tmp_path).summary
    assert summary["time_s"] / summary["steps"] == pytest.approx(compute + gradients * 26_122 * 32 / 10e6, rel=0.005)


def test_a_sweep_adds_its_baseline_and_keeps_its_runs_when_one_is_added(tmp_path):
    out = tmp_path / "sweep"
    runs = psgdsim.sweep(SIZED, {"world_size": [2, 3]}, out=out, jobs=1)
    assert compared(runs) == pytest.approx([2, 3], rel=1e-4)
    assert "Speed-up over one worker" in psgdsim.save_report(runs, out=tmp_path / "page.html").read_text("utf-8")
    axes = psgdsim.plot(runs, psgdsim.run(SIZED | {"world_size": 6}, out=tmp_path / "by hand"))
    assert axes.lines[-1].get_ydata() == pytest.approx([2, 3, 6], rel=1e-4)
    assert "baseline: plain SGD" in axes.get_ylabel()
    more = psgdsim.sweep(SIZED, {"world_size": [1]}, out=out, jobs=1)
    other = psgdsim.sweep(SIZED, {"world_size": [4], "batch_size": [8, 16]}, out=out, jobs=1)
    assert (len(runs), len(more), len(other)) == (2, 3, 2)


def test_a_sweep_keeps_its_names_beside_runs_made_by_hand(tmp_path):
    local = {"strategy": {"kind": "local_sgd"}}
    named = SIZED | {"sweep": {"settings": [{"name": "ring"}, {"name": "local", **local}]}}
    runs = psgdsim.sweep(named, {"world_size": [1, 2]}, out=tmp_path / "sweep", jobs=1)
    larger = psgdsim.run(SIZED | local, out=tmp_path / "larger")
    new = psgdsim.run(SIZED | {"name": "half", "codec": {"kind": "cast"}}, out=tmp_path / "new")
    found = {" ".join(row.settings.values()) for row in psgdsim.compare(runs, larger, new).rows}
    assert found == {"ring 1", "ring 2", "local 1", "local 2", "local 3", "half 3"}


def test_a_sweep_with_a_straggler_and_a_time_limit_has_a_short_baseline_without_them(tmp_path):
    slow = {"kind": "fixed_slow_set", "time": "1 ms", "delay": "999 ms", "ranks": [1]}
    scenario = SIZED | {"compute": slow, "max_steps": None, "max_time": "2.5 s"}
    runs = psgdsim.sweep(scenario, {"world_size": [2, 65]}, out=tmp_path, jobs=1)
    assert compared(runs) == pytest.approx([0.002, 0.065], rel=1e-4)
    assert psgdsim.load_sweep(tmp_path / "baseline").table["steps"].tolist() == [3]


def test_speedup_plot_requires_a_compute_time(tmp_path):
    untimed = SIZED | {"compute": {"kind": "constant", "time": "0 s"}}
    with pytest.raises(PsgdsimError, match="give the scenario a `compute`"):
        psgdsim.sweep(untimed, {"world_size": [2, 3]}, out=tmp_path, jobs=1).plot("speedup")


def written(top, mode: str, size: int, seconds: float, emulate: str = "none"):
    folder = write_run(top / f"{mode} {size}", mode=mode, world_size=size, samples=12 * size, time_s=seconds)
    text = SCENARIO.replace("world_size: 2", f"world_size: {size}") + f"real: {{emulate: {emulate}}}\n"
    (folder / "scenario.yaml").write_text(text)
    return folder


def rings(axes) -> list[list[float]]:
    return [point for line in axes.lines if line.get_linestyle() == "None" for point in line.get_xydata().tolist()]


def test_real_runs_are_rings_relative_to_their_own_baseline(tmp_path):
    runs = [written(tmp_path, *each) for each in [("sim", 1, 8), ("sim", 2, 8), ("real", 1, 3), ("real", 2, 4)]]
    assert rings(psgdsim.plot(runs)) == [[1, 1], [2, 1.5]]


@pytest.mark.parametrize(
    ("emulate", "expected", "note"),
    [("none", math.nan, "the real runs have no speed-up"), ("user", 1.6, "relative to the simulated run")],
)
def test_only_an_emulated_run_takes_the_simulated_baseline(tmp_path, capsys, emulate, expected, note):
    runs = [written(tmp_path, *each, emulate) for each in [("sim", 1, 8), ("sim", 2, 8), ("real", 2, 10)]]
    table = psgdsim.compare(runs)
    [real] = [row for row in table.rows if row.settings["mode"] == "real"]
    assert real.measures["speed-up"].mean == pytest.approx(expected, nan_ok=True)
    assert len(rings(psgdsim.plot(runs))) == (emulate == "user")
    assert note in str(table)
    assert ("not the scenario's topology and compute" in str(table)) == (emulate == "none")
    assert note in capsys.readouterr().err


def test_a_real_run_of_an_object_from_a_file_joins_the_setting_of_one_from_a_cell(tmp_path):
    def of_object(name: str, mode: str, kind: str, batch_size: int):
        folder = write_run(tmp_path / f"{name} {mode}", mode=mode)
        text = SCENARIO.replace("mlp, hidden: [8, 8]", kind).replace("batch_size: 4", f"batch_size: {batch_size}")
        (folder / "scenario.yaml").write_text(text)
        if mode == "sim":
            SweepRecord(folder, "", {"name": name}, None).write()
        return folder

    runs = [("small", "sim", "<object>", 4), ("large", "sim", "<object>", 8), ("by hand", "real", "mine.model", 8)]
    rows = psgdsim.compare([of_object(*each) for each in runs]).rows
    found = {(row.settings["name"], row.settings["mode"]) for row in rows}
    assert found == {("small", "sim"), ("large", "sim"), ("large", "real")}


def test_a_sized_model_without_data_gets_its_baseline(tmp_path):
    scenario = {"name": "short", "world_size": 2, "model": {"kind": "sized", "parameters": 10}, "batch_size": 4}
    scenario |= {"strategy": "ring", "topology": star(None, "0 s")}
    scenario |= {"compute": {"kind": "constant", "time": "1 s"}, "max_steps": 1}
    runs = psgdsim.sweep(scenario, {"world_size": [2, 3]}, out=tmp_path, jobs=1)
    assert sorted(psgdsim.compare(runs).to_pandas()["speed-up"]) == pytest.approx([2, 3])
