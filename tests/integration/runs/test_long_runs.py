"""A simulation whose rows go to disk has the results of one that keeps them in memory, also after a resume."""

import shutil

import numpy as np
import pytest
from builders import churn
from instruments.early_storage import store_early
from instruments.run_folders import way_of_values

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io import csv_files, row_series
from psgdsim.core import run_checkpoints
from psgdsim.core.evaluation_log import EvaluationLog
from psgdsim.core.metrics.base import MetricCriterion
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.stop_rules import Schedule, StopTarget
from psgdsim.runs.execute import extend_shorter_run
from psgdsim.runs.folder import RunStart
from psgdsim.runs.reused_run import ReusedRun
from psgdsim.scenario.experiment import build
from psgdsim.sim import run as engines

SCENARIO = churn.scenario({"kind": "all_reduce"}) | {
    "world_size": 2,
    "max_steps": 40,
    "faults": [],
    "execution": "batched",
    "evaluate": {"every": "2 steps"},
    "checkpoint": {"every": "10 steps", "keep": 9},
}
SERVER = {"kind": "parameter_server"}
ASYNC = SERVER | {"sync": "async"}
READING = {"kind": "lag"}
CRASH = [{"kind": "crash", "rank": 1, "at_step": 28, "restart_after": "20 ms"}]
CASES = {
    "ring": ("event-driven", {}),
    "restart": ("event-driven", {"faults": CRASH}),
    "elastic": ("event-driven", {"faults": CRASH, "strategy": churn.spec("all_reduce")}),
    "worker counts again": ("event-driven", {"faults": CRASH, "strategy": ASYNC}),
    "timed as": ("event-driven", {"strategy": ASYNC, "timed_as": {"parameters": 1000}}),
    "reads numbers": ("event-driven", {"strategy": READING}),
    "patience": ("event-driven", {"faults": CRASH, "target": {"metric": "train_loss", "patience": 30}}),
    "vectorized": ("vectorized", {"strategy": SERVER}),
    "untraced": ("vectorized", {"strategy": SERVER, "trace": "off"}),
    "tape": ("tape", {"strategy": ASYNC}),
}


def tables(run):
    return [(run.folder / name).read_text() for name in ("steps.csv", "evals.csv")], run.summary["params_sha256"]


def lose_end(folder):
    for name in ("summary.json", "checkpoints/step-40.safetensors"):
        (folder / name).unlink()


@pytest.mark.parametrize("case", CASES)
def test_rows_on_disk_change_no_result(case, tmp_path, monkeypatch):
    engine, changes = CASES[case]
    monkeypatch.setattr(engines, "pays_off", lambda *_: engine != "event-driven")
    expected = tables(psgdsim.run(SCENARIO | changes, out=tmp_path / "memory"))
    store_early(monkeypatch)
    run = psgdsim.run(SCENARIO | changes, out=tmp_path / "disk")
    assert (way_of_values(run.summary), tables(run)) == (engine, expected)
    assert run_checkpoints.load(run.folder, 30).ranks[0]["logs"]
    assert len(run_checkpoints.load(run.folder, 30).ranks[0].get("decisions", ())) < 3
    lose_end(run.folder)
    assert tables(psgdsim.resume(run.folder)) == expected


@pytest.mark.parametrize("case", ["ring", "tape"])
def test_checkpoints_keep_their_size_and_need_their_rows(case, tmp_path, monkeypatch):
    engine, changes = CASES[case]
    monkeypatch.setattr(engines, "pays_off", lambda *_: engine != "event-driven")
    store_early(monkeypatch)
    monkeypatch.setattr(row_series, "BLOCK_ROWS", 1)
    psgdsim.run(SCENARIO | changes | {"evaluate": {"every": None}}, out=tmp_path)
    early, late = ((tmp_path / "checkpoints" / f"step-{step}.safetensors").stat().st_size for step in (10, 30))
    assert late < 1.05 * early
    run_checkpoints.row_file(tmp_path).path.unlink()
    said = []
    with pytest.raises(PsgdsimError, match="no checkpoint to resume from"):
        psgdsim.resume(tmp_path, overrides="max_steps=50", announce=said.append)
    assert "rows.bin: cannot be read" in said[0]


def test_a_run_survives_the_deletion_of_its_checkpoints(tmp_path, monkeypatch):
    def delete(_time, step, *_):
        if step == 25:
            shutil.rmtree(tmp_path / "checkpoints")

    store_early(monkeypatch)
    psgdsim.run(SCENARIO, out=tmp_path, progress=delete)
    steps = psgdsim.resume(tmp_path, overrides="max_steps=42").steps["step"]
    assert steps.tolist() == sorted([*range(1, 43)] * 2)


def test_a_run_that_continues_another_gets_its_rows(tmp_path, monkeypatch):
    store_early(monkeypatch)
    short = psgdsim.run(SCENARIO | {"max_steps": 30}, out=tmp_path / "short")
    run = extend_shorter_run(
        psgdsim.scenario.from_dict(SCENARIO), tmp_path / "long", RunStart("", reused_run=ReusedRun(short.folder))
    )
    assert tables(run) == tables(psgdsim.run(SCENARIO, out=tmp_path / "whole"))


def test_a_run_without_checkpoints_leaves_no_file_of_rows(tmp_path, monkeypatch):
    store_early(monkeypatch)
    assert len(psgdsim.run(SCENARIO | {"checkpoint": None}, out=tmp_path).steps["step"]) == 80
    assert not (tmp_path / "checkpoints").exists()


def test_checkpoints_share_only_the_evaluations_that_they_have_in_common(tmp_path):
    first = [{"step": step, "loss": 1.0} for step in range(600)]
    second = first[:300] + [{"step": step, "loss": 2.0} for step in range(300, 700)]
    log = EvaluationLog(Schedule(700), run_checkpoints.row_file(tmp_path), first)
    run_checkpoints.save(tmp_path, RunState(600, {}, log.rows_until(600)), 2)
    log.rewind(299)
    for row in second[300:]:
        log.add([row])
    size = log.rows.file.path.stat().st_size
    run_checkpoints.save(tmp_path, RunState(700, {}, log.rows_until(700)), 2)
    assert log.rows.file.path.stat().st_size == size
    assert [list(run_checkpoints.load(tmp_path, step).evals) for step in (600, 700)] == [first, second]
    assert list(reversed(log.rows)) == second[::-1]


def test_the_patience_counts_evaluations_in_the_order_of_their_steps():
    log = EvaluationLog(Schedule(9, 1, target=StopTarget(MetricCriterion("loss", "min"), None, 3)), None)
    for step, loss in [(1, 5.0), (3, 4.0), (4, 4.5), (2, 3.0)]:
        log.add([{"step": step, "loss": loss}])
    assert [row["step"] for row in log.rows] == [1, 2, 3, 4]
    assert [row["step"] for row in log.since_best] == [2, 3, 4]
    log.rewind(1)
    assert log.since_best == [{"step": 1, "loss": 5.0}]


@pytest.mark.parametrize(
    ("steps", "trace", "num"), [(20_000, None, 10**6), (20_001, None, 10**4), (10**6, "full", 10**6)]
)
def test_long_real_run_truncates_its_timeline_by_default(steps, trace, num):
    experiment = build(psgdsim.scenario.from_dict(SCENARIO | {"max_steps": steps, "trace": trace}))
    assert experiment.max_events == num


@pytest.mark.parametrize(
    "last", ["1,2,3\n", ",,\n", "1.5,nan,-inf\n", "1,True,3\n", '1,"a\nb",null\n', "1,2,3\r\n", "1,"]
)
def test_a_large_table_is_read_like_a_small_one(last, tmp_path, monkeypatch):
    path = tmp_path / "steps.csv"
    path.write_bytes(("a,b,c\n" + "9007199254740993,,0.1e-07\n" * 5 + last).encode())
    expected = csv_files.read_table(path, is_growing=True)
    monkeypatch.setattr(csv_files, "LARGE_NBYTES", 30)
    table = csv_files.read_table(path, is_growing=True)
    for name in "abc":
        np.testing.assert_array_equal(table[name], expected[name], strict=True)
