"""The tables, the stop rules and the tools, for a run that times a record."""

from __future__ import annotations

import json
import math

import numpy as np
import pytest
from builders.script_records import MB, alike, call, run_record, scenario_of, work

import psgdsim
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.report.next_step import suggest_next_command
from psgdsim.scripts import record as records
from psgdsim.scripts.record import LoggedMetrics, Wait

STEP = [work(1), call("all_reduce", 3 * MB), Wait(1), call("all_gather", 2 * MB, line=1), Wait(1)]  # 5 s
LOGGED = [
    LoggedMetrics(0, {"test_accuracy": 0.1}),
    LoggedMetrics(2, {"test_accuracy": 0.5, "val_loss": 2.0}),
    LoggedMetrics(3, {"val_loss": 3.0}),
    LoggedMetrics(4, {"test_accuracy": 0.9, "val_loss": 2.5}),
]


@pytest.fixture
def record():
    return alike(2, STEP, steps=5, logged=LOGGED)


def test_the_tables_have_the_losses_the_metrics_and_the_simulated_times(record, tmp_path):
    run = run_record(record, tmp_path / "run")
    assert run.steps["loss"][:4].tolist() == [1, 2, 0.5, 1]
    assert run.evals["step"].tolist() == [0, 2, 3, 4, 5]
    assert run.evals["time"].tolist() == pytest.approx([0, 10, 15, 20, 25], rel=1e-3)
    np.testing.assert_allclose(run.evals["train_loss"], [math.nan, 1.125, 0.5, 0.375, 0.3])
    summary = run.summary
    assert summary["final"] == {
        "train_loss": pytest.approx(0.3),
        "test_loss": None,
        "test_accuracy": 0.9,
        "val_loss": 2.5,
    }
    assert (summary["metrics"], summary["samples"], summary["ended_by"]) == ({"val_loss": "min"}, 80, "script")
    assert any(remark.startswith("samples: 16 per step are assumed") for remark in summary["remarks"])


def test_logged_names_take_no_column_of_psgdsim_and_a_logged_loss_is_not_mixed_with_that_of_the_steps(tmp_path):
    logged = [LoggedMetrics(1, {"step": 7.0, "error": 0.25, "train_loss": 9.0})]
    run = run_record(alike(2, STEP, steps=2, logged=logged), tmp_path / "run")
    assert (run.evals["step"].tolist(), run.summary["final"]["train_loss"]) == ([1, 2], 9)
    assert run.summary["metrics"] == {"recorded_step": "max", "recorded_error": "min"}
    assert "step is in recorded_step, error is in recorded_error" in run.summary["remarks"][-1]


def test_a_given_batch_size_replaces_the_guess(record, tmp_path):
    summary = run_record(record, tmp_path / "run", global_batch_size=7).summary
    assert summary["samples"] == 35
    assert not any(remark.startswith("samples") for remark in summary["remarks"])


@pytest.mark.parametrize(
    ("changes", "steps", "ended_by"),
    [
        ({"max_steps": 3}, 3, "max_steps"),
        ({"max_steps": 9}, 5, "script"),
        ({"max_time": "11 s"}, 3, "max_time"),
        ({"target_accuracy": 0.05}, 2, "target_accuracy"),
        ({"target": {"metric": "val_loss", "value": 2.2}}, 2, "target"),
        ({"target": {"metric": "val_loss", "patience": 2}}, 4, "patience"),
        ({"target": {"metric": "train_loss", "value": 0.5}}, 3, "target"),
    ],
)
def test_a_stop_rule_ends_the_run(record, tmp_path, changes, steps, ended_by):
    summary = run_record(record, tmp_path / "run", **changes).summary
    assert (summary["steps"], summary["ended_by"]) == (steps, ended_by)
    assert summary["time_s"] == pytest.approx(5 * steps, rel=1e-3)


def test_a_target_that_is_never_logged_gets_a_warning(record, tmp_path):
    remarks = run_record(record, tmp_path / "run", target={"metric": "vall_loss", "value": 1.0}).summary["remarks"]
    assert "never called psgdsim.log(vall_loss=...); did you mean 'val_loss'?" in remarks[-1]


@pytest.mark.parametrize("trace", ["full", "steps"])
def test_explain_names_the_line_that_is_waited_for_most(record, tmp_path, trace):
    explanation = run_record(record, tmp_path / "run", trace=trace).explain()
    found = [(wait.op, wait.place, round(wait.part, 2)) for wait in explanation.waits]
    assert found == [("all_reduce", "train.py:10", 0.6), ("all_gather", "train.py:20", 0.2)]
    assert "60 %  all_reduce  train.py:10  loss.backward()" in str(explanation)
    assert ("register_comm_hook" in str(explanation)) == (trace == "full")
    assert ("The run has no timeline" in str(explanation)) == (trace != "full")


def test_what_if_times_the_record_again_unless_it_would_differ(record, tmp_path):
    run = run_record(record, tmp_path / "run")
    slower = psgdsim.what_if(run, "topology.bandwidth=4 MB/s")
    assert slower.seconds == pytest.approx(10, rel=1e-3)
    assert "samples" not in str(slower)
    with pytest.raises(ScenarioError, match="world_size: this change needs a new run"):
        psgdsim.what_if(run, "world_size=4")


def test_a_script_stands_beside_a_built_in_method(record, tiny, tmp_path):
    runs = [run_record(record, tmp_path / "script"), psgdsim.run(tiny, out=tmp_path / "tiny", quiet=True)]
    settings = {row.settings["strategy"]: row.settings for row in psgdsim.compare(runs).rows}
    assert len(settings) == 2
    assert not {"model", "data", "batch_size", "script"} & {key for each in settings.values() for key in each}
    assert psgdsim.compare(runs[0]).rows[0].measures["training loss"].mean == pytest.approx(0.3)
    assert sum("train" in name for name in psgdsim.compare(runs, metric="train_loss").rows[0].measures) == 1
    assert runs[0].summary["world_size"] != runs[1].summary["world_size"]
    assert psgdsim.plot(runs).get_ylabel() == "test accuracy"  # no method has several sizes, so there is no speed-up
    lines = psgdsim.plot(runs, kind="loss").get_lines()
    assert max(line.get_xdata()[-1] for line in lines if len(line.get_xdata())) == pytest.approx(25, rel=1e-3)
    psgdsim.save_report(runs, out=tmp_path / "report.html")
    assert "train.py:10" in (tmp_path / "report.html").read_text(encoding="utf-8")


def test_a_comparison_leaves_out_the_arguments_that_all_runs_have(record, tmp_path):
    given = scenario_of(record, tmp_path / "run")
    axes = {"script.args": ["--lr -1 --hook fp16 --quiet", "--lr -1 --quiet", ["--lr", -1, "--period", 4, "--quiet"]]}
    rows = psgdsim.compare(psgdsim.sweep(given, axes, out=tmp_path / "sweep")).rows
    assert {row.settings["script.args"] for row in rows} == {"--hook fp16", "none", "--period 4"}


def test_the_run_of_a_script_is_reused_but_neither_resumed_nor_exported(record, tmp_path):
    run = run_record(record, tmp_path / "run")
    assert psgdsim.run(run.scenario, out=run, quiet=True).summary == run.summary
    with pytest.raises(PsgdsimError, match="the run of a script cannot be resumed"):
        psgdsim.resume(run, overrides="max_steps=9")
    with pytest.raises(PsgdsimError, match="script"):
        psgdsim.save_model(run, tmp_path / "model.safetensors")


# --- the file -----------------------------------------------------------------------------------------------------

FORMAT_1 = """{"format":1,"world_size":2,"has_values":false,"torch":"2.13.0","copies":[0,0],"ranks":[{"rank":0,
"groups":[{"name":"0","ranks":[0,1]}],"lines":[{"op":"all_reduce","place":"train.py:7","text":"loss.backward()"}],
"patterns":[[["compute",1000000000,8,8,3],["mark",0],["follow",1,1],["call","all_reduce",0,2000000,4,0,1,0,0,[]],
["callback",[["wait",2,0],["compute",1000000000,0,0,1]]],["wait",1,0]]],"setup":[["call","broadcast",0,8,4,0,0,0,0,[]]],
"steps":[{"pattern":0,"time":0.1,"seconds":[0.05,0.01],"losses":["nan"],"samples":4,"blocked":{"0":0.01}}],
"logged":[],"notes":["a note"],"device":"cpu","has_missed_gpu":true,"peak_nbytes":1000}]}"""


def test_a_record_of_format_1_is_timed(tmp_path):
    (tmp_path / "record.json").write_text(FORMAT_1, encoding="utf-8")
    summary = run_record(records.read(tmp_path), tmp_path / "run").summary
    assert (summary["time_s"], summary["script"]["peak_nbytes"]) == (pytest.approx(4, rel=1e-3), 1000)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('"format":1', '"format":3', "expected a record of format 1 to 2; got 3"),
        ('"copies":[0,0]', '"copies":[0,1]', "copies: expected an index"),
        ('"all_reduce",0,2000000', '"all_reduce",1,2000000', "rank 0: a call of all_reduce names a group"),
        ('"pattern":0', '"pattern":1', "rank 0: step 1 does not fit its pattern"),
        ('["wait",1,0]', '["wait",0,0]', r"Expected `int` >= 1 - at `\$.ranks\[0\].patterns"),
        ("}]}", "", "expected the record.json of a script's run"),
    ],
)
def test_a_damaged_record_gets_one_error(tmp_path, old, new, message):
    (tmp_path / "record.json").write_text(FORMAT_1.replace(old, new), encoding="utf-8")
    with pytest.raises(ScenarioError, match=message):
        records.read(tmp_path)


def test_a_record_has_the_ranks_of_its_scenario_and_is_in_the_fingerprint(record, tmp_path):
    scenario = scenario_of(record, tmp_path / "run")
    with pytest.raises(ScenarioError, match="world_size: expected 2, as in the record in"):
        psgdsim.run(scenario | {"world_size": 3}, out=tmp_path / "run")
    assert not (tmp_path / "run").exists()
    psgdsim.run(scenario, out=tmp_path / "run", quiet=True)
    assert list(json.loads((tmp_path / "run/fingerprint.json").read_bytes())["inputs"]) == ["script record"]


def test_a_script_gets_the_common_warnings_but_none_about_its_stand_in_model(record, tmp_path):
    remarks = run_record(record, tmp_path / "run", hosts={"loopback": {"latency": "1 s"}}).summary["remarks"]
    assert any(remark.startswith("hosts.loopback has no effect") for remark in remarks)
    assert not any("parameters" in remark for remark in remarks)


def test_a_killed_script_is_not_advised_to_resume(record, tmp_path):
    folder = run_record(record, tmp_path / "run").folder
    assert suggest_next_command({"status": "killed"}, folder) is None


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"target": {"metric": "train_loss", "value": 0.4}}, ["target: a script's train_loss is that of one step"]),
        ({"target": {"metric": "train_loss", "value": 0.4}, "evaluate": {"every": "2 steps"}}, []),
        ({"evaluate": {"every": "2 epochs"}}, ["evaluate.every has no effect with a script"]),
        ({}, []),
    ],
)
def test_an_interval_that_is_not_in_steps_gets_a_warning_if_it_matters(changes, expected, record, tmp_path):
    remarks = run_record(record, tmp_path / "run", **changes).summary["remarks"]
    assert [remark.partition(",")[0] for remark in remarks if "evaluate.every" in remark] == expected
