"""A server in lock step that does not wait for all workers gives the run its clock."""

from __future__ import annotations

import pytest
from builders.scenarios import star
from own_parts.paired_code import STEP_SECONDS, with_straggler

import psgdsim
from psgdsim.report import series
from psgdsim.runs.results.progress import step_times

LINKS = {"topology": star("100 Mbit/s", "1 ms")}
SAVED = {"checkpoint": {"every": "2 steps"}}


@pytest.mark.parametrize("straggler", [0, 3])
@pytest.mark.parametrize(
    ("changes", "evaluated"),
    [
        ({}, [2, 4, 6, 8]),
        ({"target_accuracy": 1.0}, [2, 4, 6, 8]),
        ({"target_accuracy": 0.01}, [2]),
        ({"max_time": "90 ms"}, [2, 4, 5]),
        ({"evaluate": {"every": "55 ms"}, "target_accuracy": 1.0}, [3, 6, 8]),
        ({**SAVED, "trace": "off"}, [2, 4, 6, 8]),
    ],
    ids=["plain", "missed target", "target", "max_time", "by time", "saved"],
)
def test_the_times_are_those_of_the_server(straggler, changes, evaluated, tmp_path):
    run = psgdsim.run(with_straggler(straggler) | changes, out=tmp_path / "run")
    assert [step for step in run.evals["step"] if step] == evaluated
    assert run.evals["time"] == pytest.approx(STEP_SECONDS * run.evals["step"])
    assert run.summary["time_s"] == pytest.approx(STEP_SECONDS * evaluated[-1])
    assert run.summary["scored_rank"] == run.summary["leading_server"] == 4


@pytest.mark.parametrize("changes", [{}, {"target_accuracy": 1.0}])
@pytest.mark.parametrize("straggler", [0, 3])
def test_a_server_may_take_the_lead_in_a_later_step(straggler, changes, tmp_path):
    run = psgdsim.run(with_straggler(straggler, full_steps=3) | changes, out=tmp_path / "run")
    assert run.evals["time"][run.evals["step"] > 0] == pytest.approx([0.24, 0.38, 0.42, 0.46])


def test_a_server_that_waits_for_all_does_not_lead(tmp_path):
    summary = psgdsim.run(with_straggler(full_steps=8), out=tmp_path / "run").summary
    assert (summary["time_s"], summary["scored_rank"]) == (pytest.approx(0.96), 0)
    assert "leading_server" not in summary


def test_reports_leave_out_the_time_in_which_the_straggler_catches_up(tmp_path):
    run = psgdsim.run(with_straggler() | LINKS, out=tmp_path / "run")
    seconds = run.summary["time_s"]
    assert run.explain().seconds == pytest.approx(seconds)
    assert sum(run.summary["seconds"].values()) == pytest.approx(seconds)
    assert series.loss_curve(run)[0].max() <= seconds
    busiest = next(iter(run.summary["links"].values()))
    assert busiest["utilisation"] == pytest.approx(8 * busiest["nbytes"] / 100e6 / seconds)


def test_an_extended_run_equals_a_longer_one(tmp_path):
    scenario = with_straggler() | LINKS | SAVED
    whole = psgdsim.run(scenario, out=tmp_path / "whole")
    psgdsim.run(scenario | {"max_steps": 4}, out=tmp_path / "run")
    extended = psgdsim.resume(tmp_path / "run", overrides="max_steps=8")
    assert extended.summary["params_sha256"] == whole.summary["params_sha256"]
    assert extended.evals["time"].tolist() == whole.evals["time"].tolist()


def test_a_server_that_cannot_lead_is_refused_with_the_line_to_write(tmp_path):
    times = r"the last server finished at 0.16 s, and the last worker at 0.96 s.*is_lock_step=False"
    with pytest.raises(psgdsim.errors.StrategyError, match=times):
        psgdsim.run(with_straggler(is_replicated=False), out=tmp_path / "run")


def test_progress_follows_the_server(tmp_path):
    run = psgdsim.run(with_straggler(), out=tmp_path / "run")
    steps, times = step_times(run)
    assert times == pytest.approx(STEP_SECONDS * steps)
    assert run.summary["samples"] == 8 * 4 * 16
