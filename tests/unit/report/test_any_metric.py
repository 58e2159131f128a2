"""Any metric, and any value that a strategy records, reaches tables, plots, reports and trackers."""

from __future__ import annotations

import numpy as np
import pytest
from builders.scenarios import small_scenario, star

import psgdsim
from psgdsim.cli.app import main
from psgdsim.errors import PsgdsimError
from psgdsim.report.html.page import page_text
from psgdsim.report.html.question import ReportOptions
from psgdsim.report.plots.dispatch import plot
from psgdsim.runs.tracking.points import points
from psgdsim.sweeps import load_sweep

SCENARIO = small_scenario(
    "scored", world_size=3, batch_size=200, max_steps=3,
    optimizer={"kind": "sgd", "learning_rate": 0.5},
    strategy={"kind": "fedavg", "client_fraction": 0.67, "local_epochs": 1}, topology=star("100 Mbit/s", "200 us"),
    evaluate={"every": "1 step", "at_start": True, "per_worker": True, "metrics": ["f1", "gradient_norm"]},
    execution="exact",
)  # fmt: skip


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """A run that learns, one that hardly does, one without metrics, and one of no steps."""
    top = tmp_path_factory.mktemp("runs")
    changes = {"fast": [], "slow": ["optimizer.learning_rate=0.001"], "plain": ["evaluate={}"], "none": ["max_steps=0"]}
    return {name: psgdsim.run(SCENARIO, out=top / name, overrides=each) for name, each in changes.items()}


@pytest.mark.parametrize("metric", ["f1", "gradient_norm", "test_loss_worst_tenth", "train_loss"])
def test_runs_are_ranked_by_the_goal_of_a_metric(runs, metric):
    fast, folders = runs["fast"], [runs[name].folder for name in ("slow", "fast")]
    found = psgdsim.compare(*folders, metric=metric)
    assert found.rows[0].measures[found.by].mean == fast.summary["final"][metric]
    found = psgdsim.compare(*folders, metric=metric, target=fast.evals[metric][2])
    assert [row.measures[found.by].num for row in found.rows] == [1, 0]
    assert found.rows[0].measures[found.by].mean == fast.evals["time"][2]


def test_a_value_that_only_the_server_records_is_compared_plotted_and_tracked(runs):
    run = runs["fast"]
    assert psgdsim.compare(run.folder, metric="clients").rows[0].measures["mean clients"].mean == 2
    assert plot(run.folder, y="clients").lines[0].get_xydata().tolist() == [[time, 2] for time in run.evals["time"][1:]]
    found = points(run)
    assert [point.get("clients") for point in found] == [None, 2, 2, 2]
    for name in ("f1", "f1_worst_tenth", "gradient_norm"):
        assert [point[name] for point in found] == run.evals[name].tolist()


def test_plots_draw_the_values_of_the_tables(runs):
    run = runs["fast"]
    axes = plot(run.folder, runs["plain"].folder, y="f1", kind="bytes")
    assert (axes.get_ylabel(), axes.lines[0].get_xdata()[0]) == ("F1", 0)
    assert axes.lines[0].get_ydata().tolist() == run.evals["f1"].tolist()
    *workers, mean, worst = (line.get_ydata() for line in plot(run.folder, y="f1", kind="workers").lines)
    assert np.transpose(workers).ravel().tolist() == run.worker_evals["f1"].tolist()
    assert (mean, worst) == (pytest.approx(np.mean(workers, 0)), pytest.approx(np.min(workers, 0)))
    assert plot(run.folder, y="gradient_norm", target=5).get_xlabel() == "time to a gradient norm of 5 [s]"


def test_a_metric_that_the_runs_lack_is_refused(runs):
    with pytest.raises(PsgdsimError, match="did you mean 'gradient_norm'"):
        psgdsim.compare(runs["fast"].folder, metric="grad_norm")
    with pytest.raises(PsgdsimError, match="no values per worker of 'gradient_norm'"):
        plot(runs["fast"].folder, y="gradient_norm", kind="workers")
    with pytest.raises(PsgdsimError, match=r"expected a run with evaluate\.per_worker"):
        plot(runs["plain"].folder, kind="workers")
    with pytest.raises(PsgdsimError, match="a plot of 'timeline' draws no metric"):
        plot(runs["fast"].folder, y="f1", kind="timeline")


def test_only_an_accuracy_must_be_a_fraction(runs, capsys):
    arguments = ["compare", str(runs["fast"].folder), "--target", "5"]
    with pytest.raises(SystemExit, match="0"):
        main([*arguments, "--metric", "gradient_norm"])
    assert "sent to gradient_norm 5" in capsys.readouterr().out
    with pytest.raises(SystemExit, match="2"):
        main(arguments)


def test_reports_show_every_metric(runs):
    page = page_text([runs["fast"].folder])
    for heading in ("F1", "gradient norm", "F1 of each worker"):
        assert f"<h2>{heading}</h2>" in page
    assert "<h2>clients</h2>" not in page  # two in every round
    page = page_text([run.folder for run in runs.values()], ReportOptions(0.3, "f1"))
    for text in ("<dt>to f1 0.3</dt>", "<h3>F1 over bytes</h3>", "<h3>f1 worst tenth over time</h3>"):
        assert text in page
    assert "<h3>clients over time</h3>" not in page


def test_a_run_of_no_steps_is_reported_and_tracked(runs):
    run = runs["none"]
    assert f"<dd>{run.summary['final']['f1']:.4g}</dd>" in page_text([run.folder])
    assert [(point["step"], point["f1"]) for point in points(run)] == [(0, runs["fast"].evals["f1"][0])]


def test_a_sweep_has_a_column_of_numbers_for_each_metric(runs, tmp_path):
    psgdsim.sweep(SCENARIO, {"max_steps": [0]}, out=tmp_path)
    assert load_sweep(tmp_path).table["f1"].tolist() == [runs["none"].summary["final"]["f1"]]
