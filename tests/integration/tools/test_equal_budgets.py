"""`compare` ranks at equal budgets, and names no winner that its evaluations or one learning rate cannot show."""

from __future__ import annotations

import json
import re

import pytest
from builders.scenarios import small_scenario, star
from typer.testing import CliRunner

import psgdsim
from psgdsim.cli.app import app
from psgdsim.errors import PsgdsimError

TIMED = {"topology": star("1 Gbit/s", "1 ms"), "compute": {"kind": "constant", "time": "10 ms"}}
RATES = [{"name": "slow", "optimizer.learning_rate": 0.05}, {"name": "fast", "optimizer.learning_rate": 0.3}]


def sweep(folder, settings, **changes):
    given = small_scenario(**{"world_size": 2, "batch_size": 16} | TIMED | changes)
    return psgdsim.sweep(given, settings, jobs=1, out=folder, quiet=True)


def column(table, name):
    return {row.settings["name"]: row.measures[name].mean for row in table.rows}


@pytest.fixture(scope="module")
def codecs(tmp_path_factory):
    settings = [{"name": "plain"}, {"name": "signs", "codec": {"kind": "error_feedback", "codec": "sign"}}]
    return sweep(tmp_path_factory.mktemp("codecs"), settings, max_steps=20)


@pytest.mark.parametrize("every", ["auto", None])
def test_runs_with_max_time_rank_by_their_last_model_within_it(tmp_path, every):
    settings = [
        {"name": "long", "strategy.local_steps": 45},
        {"name": "short", "strategy.local_steps": 1, "optimizer.learning_rate": 0.2},
    ]
    keys = {"strategy": {"kind": "fedavg", "client_fraction": 1.0}, "max_steps": None, "max_time": "0.5 s"}
    table = psgdsim.compare(sweep(tmp_path / "a", settings, **keys, evaluate={"every": every}), metric="train_loss")
    every_round = sweep(tmp_path / "b", settings, **keys, evaluate={"every": "1 step"})
    within = [run.evals["train_loss"][run.evals["time"] <= 0.5][-1] for run in every_round.runs]
    assert every_round.runs[0].summary["final"]["train_loss"] < within[1] < within[0]  # the late model would win
    assert list(column(table, "training loss").items()) == [("short", within[1]), ("long", within[0])]
    assert max(column(table, "time [s]").values()) <= 0.5
    assert "at 500 ms" in str(table)


def test_a_budget_of_bytes_gives_a_codec_more_steps(codecs):
    per_step = [run.summary["bytes"]["total"] / 20 for run in codecs.runs]
    table = psgdsim.compare(codecs, at=f"{2.5 * per_step[0]:.0f} B")
    assert column(table, "steps") == {"signs": 20, "plain": 2}
    assert column(table, "test accuracy")["plain"] == codecs.runs[0].evals["test_accuracy"][1]
    assert column(table, "sent [MB]")["plain"] == pytest.approx(2 * per_step[0] / 1e6)


def test_the_command_and_the_report_take_a_budget_of_time(codecs, tmp_path):
    result = CliRunner().invoke(app, ["compare", str(codecs.folder), "--at", "100ms", "--json"])
    last = [int(run.evals["step"][run.evals["time"] <= 0.1][-1]) for run in codecs.runs]
    assert sorted(row["measures"]["steps"]["mean"] for row in json.loads(result.stdout)) == sorted(last)
    page = psgdsim.save_report(psgdsim.compare(codecs, at="0.1 s"), out=tmp_path / "page.html")
    assert "the best first by test accuracy at 100 ms" in page.read_text(encoding="utf-8")


def test_a_score_that_moves_between_two_evaluations_is_a_range(tmp_path):
    given = small_scenario(**{"world_size": 2, "max_steps": 60} | TIMED)
    every_step = psgdsim.run(given | {"evaluate": {"every": "1 step"}}, out=tmp_path / "every").evals
    default = psgdsim.run(given, out=tmp_path / "default")

    def ends(step):
        at = f"{every_step['time'][step - 1] + 0.001} s"
        [row] = psgdsim.compare(default, at=at, metric="train_loss").rows
        return [row.measures[name].mean for name in ("training loss", "other end of range") if name in row.measures]

    assert ends(50) == [every_step["train_loss"][49]]
    assert ends(53) == every_step["train_loss"][[49, 54]].tolist()


def test_a_model_just_within_the_budget_goes_before_one_just_after_it(tmp_path):
    given = small_scenario(**{"world_size": 2, "max_steps": 302, "evaluate": {"every": "2 steps"}} | TIMED)
    run = psgdsim.run(given, out=tmp_path / "run")
    before, after = run.evals["time"][-2:]
    [row] = psgdsim.compare(run, at=f"{0.1 * before + 0.9 * after} s").rows
    assert row.measures["steps"].mean == 300


def test_a_model_just_after_the_budget_is_not_the_score(tmp_path):
    run = psgdsim.run(small_scenario(**{"world_size": 2, "max_steps": 60} | TIMED), out=tmp_path / "run")
    [row] = psgdsim.compare(run, at=f"{0.999 * run.evals['time'][-1]} s", metric="train_loss").rows
    assert row.measures["steps"].mean == 55
    assert row.measures["other end of range"].mean == run.evals["train_loss"][-1]


def test_steps_and_bytes_to_a_target_are_bounds_if_its_time_is_a_range(tmp_path):
    table = psgdsim.compare(sweep(tmp_path, RATES, max_steps=40, evaluate={"every": "20 steps"}), target=0.3)
    assert re.search(r"between 0 s and .* at most [\d.]+ [kM]B +at most 20\b", str(table))


def test_a_run_without_a_model_in_the_budget_has_no_score(codecs):
    assert str(psgdsim.compare(codecs, at="1 ms")).count("none") == 2


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"at": 5}, "at: expected a time or a size above 0, such as '1 s' or '10 MB'; got 5"),
        ({"at": "0 s"}, "at: expected a time or a size above 0"),
        ({"at": "1 s", "target": 0.9}, "expected a target, which ranks by time, or at, which ranks by score; got both"),
        ({"at": "1 s", "metric": "loss"}, "at: expected runs with a score in evals.csv; got loss"),
    ],
)
def test_a_wrong_budget_is_an_error(codecs, options, message):
    with pytest.raises(PsgdsimError, match=message):
        psgdsim.compare(codecs, **options)


def test_runs_that_stop_at_a_target_rank_by_their_time(tmp_path):
    runs = sweep(tmp_path, RATES, max_steps=200, target_accuracy=0.7)
    table = psgdsim.compare(runs)
    slow, fast = (run.summary["time_s"] for run in runs.runs)
    assert list(column(table, "time to 0.7 [s]").items()) == [("fast", fast), ("slow", slow)]
    assert not table.remarks


@pytest.mark.parametrize(
    ("options", "cell"), [({"target": 0.3}, "between 0 s and 481 ms"), ({"at": "0.3 s"}, "unknown; later")]
)
def test_what_rare_evaluations_leave_open_is_a_range_and_is_not_ranked(tmp_path, options, cell):
    table = psgdsim.compare(sweep(tmp_path, RATES, max_steps=40, evaluate={"every": None}), **options)
    assert str(table).count(cell) == 2
    assert [record["ranked"] for record in table.records()] == [False, False]
    assert [remark.code for remark in table.remarks if "too rare" in remark] == ["rare-evaluations"]


def test_synchronous_and_asynchronous_sgd_have_no_winner_at_one_learning_rate(tmp_path):
    runs = sweep(tmp_path / "runs", [{"strategy": "ssgd"}, {"strategy": "asgd"}], max_steps=5)
    assert [record["ranked"] for record in psgdsim.compare(runs).records()] == [False, False]
    page = psgdsim.save_report(runs, out=tmp_path / "page.html")
    assert "No winner at one learning rate" in page.read_text(encoding="utf-8")


@pytest.mark.parametrize(
    ("changes", "step"),
    [
        ({"faults": [{"kind": "slow", "rank": 1, "factor": 100, "at": "255 ms"}]}, 22),
        ({"faults": [{"kind": "slow", "rank": 1, "factor": 10, "at": "0 s"}], "strategy": "ad_psgd"}, 20),
    ],
    ids=["a stall", "the others train on"],
)
def test_a_long_time_between_two_close_steps_is_a_range(tmp_path, changes, step):
    given = small_scenario(**{"world_size": 2, "batch_size": 64, "max_steps": step} | TIMED | changes)
    run = psgdsim.run(given, out=tmp_path / "run")
    [row] = psgdsim.compare(run, metric="train_loss", target=run.evals["train_loss"][-1]).rows
    assert row.measures["other end of range"].mean == run.evals["time"][-2] < run.evals["time"][-1] / 2


def test_a_section_that_only_one_run_has_is_shown_without_its_defaults(tmp_path):
    saving = [{}, {"checkpoint": {"every": "2 steps"}}]
    runs = [psgdsim.run(small_scenario() | keys, out=tmp_path / str(len(keys))) for keys in saving]
    assert {row.settings["checkpoint"] for row in psgdsim.compare(*runs).rows} == {"null", "{every: 2 steps}"}
