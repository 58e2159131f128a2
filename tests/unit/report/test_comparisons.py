"""Comparisons: statistics against closed forms, groups by what tells runs apart, the best first."""

from __future__ import annotations

import math
import statistics

import pytest
from builders.finished_run import accept_edits
from builders.scenarios import small_scenario, star

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.report.compare.groups import group_runs, read_named_runs
from psgdsim.report.compare.statistics import mean_interval, welch_p_value
from psgdsim.report.plots.dispatch import plot
from psgdsim.report.series import speedup_curves


def test_a_margin_is_that_of_students_t():
    values = [2.1, 1.9, 2.4, 2.0]
    # 95 % of Student's t with 3 degrees of freedom lie within 3.18245 (any table of it).
    margin = 3.18245 * statistics.stdev(values) / math.sqrt(4)
    assert mean_interval(values) == pytest.approx((statistics.mean(values), margin, 4), rel=1e-5)
    assert mean_interval([*values, math.inf]).num == 4
    assert mean_interval([3.0])[::2] == (3.0, 1)
    assert mean_interval([math.nan]).num == 0
    assert mean_interval([0.1 + 0.2, 0.3]).margin == 0  # they differ by rounding alone


def test_p_value_handles_equal_distinct_and_degenerate_samples():
    assert welch_p_value([1.0, 1.1, 0.9], [1.0, 1.1, 0.9]) == pytest.approx(1.0)
    assert welch_p_value([1.0, 1.1, 0.9], [2.0, 2.1, 1.9]) < 0.001
    assert (welch_p_value([1.0, 1.0], [1.0, 1.0]), welch_p_value([1.0, 1.0], [2.0, 2.0])) == (1.0, 0.0)
    assert math.isnan(welch_p_value([1.0], [2.0]))
    assert math.isnan(welch_p_value([1.0, math.inf], [2.0, 3.0]))


def test_runs_are_told_apart_by_their_scenarios(tiny, tmp_path):
    changes = {"a": {}, "b": {"seed": 9}, "c": {"optimizer": {"kind": "sgd", "learning_rate": 0.2}}}
    changes["d"] = {"optimizer": {"kind": "momentum", "learning_rate": 0.2}}
    for name, change in changes.items():
        psgdsim.run({**tiny, **change, "name": name}, out=tmp_path / name)
    alike = read_named_runs([tmp_path / name for name in "abc"]).runs
    assert [group.settings for group in group_runs(alike)] == [
        {"optimizer.learning_rate": "0.1"}, {"optimizer.learning_rate": "0.2"},
    ]  # fmt: skip
    assert [len(group.runs) for group in group_runs(alike)] == [2, 1]
    other = read_named_runs([tmp_path / name for name in "ad"]).runs
    assert [run.settings["optimizer"] for run in other] == [
        "{kind: sgd, learning_rate: 0.1}",
        "{kind: momentum, learning_rate: 0.2}",
    ]


def test_both_modes_are_rows_of_their_own(tiny, tmp_path):
    for name in "ab":
        psgdsim.run(tiny, out=tmp_path / name)
    summary = tmp_path / "b" / "summary.json"
    summary.write_text(summary.read_text(encoding="utf-8").replace('"mode": "sim"', '"mode": "real"'), encoding="utf-8")
    accept_edits(tmp_path / "b")
    found = group_runs(read_named_runs([tmp_path / "a", tmp_path / "b"]).runs)
    assert [group.settings for group in found] == [{"mode": "sim"}, {"mode": "real"}]


def test_named_sweep_settings_are_labelled_by_their_name(tiny, tmp_path):
    settings = [{"name": "slow", "optimizer.learning_rate": 0.01}, {"name": "fast", "optimizer.learning_rate": 0.1}]
    sweep = {"settings": settings, "grid": {"max_steps": "2,3"}}
    psgdsim.sweep({**tiny, "sweep": sweep}, out=tmp_path / "s", jobs=1)
    found = group_runs(read_named_runs([tmp_path / "s"]).runs)
    assert [group.settings for group in found] == [
        {"name": name, "max_steps": str(steps)} for name in ("slow", "fast") for steps in (2, 3)
    ]
    assert found[0].name == "slow, max_steps=2"


@pytest.fixture(scope="module")
def swept(tmp_path_factory):
    scenario = small_scenario(
        "swept", world_size=1, batch_size=8, max_steps=30,
        evaluate={"every": "10 steps"}, topology=star("100 Mbit/s", "1 ms"),
        compute={"kind": "constant", "time": "10 ms"},
    )  # fmt: skip
    folder = tmp_path_factory.mktemp("swept") / "s"
    rates = {"world_size": [1, 2], "optimizer.learning_rate": [1e-6, 0.3]}
    psgdsim.sweep(scenario, rates, seeds=2, out=folder, jobs=1)
    return folder


def test_the_best_is_first_and_seeds_are_one_row(swept):
    found = psgdsim.compare(swept)
    assert found.by == "test accuracy"
    assert [row.num for row in found.rows] == [2, 2, 2, 2]
    accuracies = [row.measures["test accuracy"].mean for row in found.rows]
    assert accuracies == sorted(accuracies, reverse=True)
    assert found.rows[0].settings["optimizer.learning_rate"] == "0.3"
    by_size = {row.settings["world_size"]: row.measures["speed-up"].mean for row in found.rows}
    one, two = (10e-3, 10e-3 + 2 * (1e-3 + 650 * 4 * 8 / 100e6))  # a step: computing, and sums that cross two links
    assert by_size["1"] == pytest.approx(1)
    assert by_size["2"] == pytest.approx(2 * one / two, rel=0.2)


def test_runs_that_never_reach_the_target_count_as_such(swept):
    found = psgdsim.compare(swept, target=0.6)
    times = [row.measures[found.by] for row in found.rows]
    assert [time.num for time in times] == [2, 2, 0, 0]
    assert times[0].mean < times[1].mean
    assert found.rows[0].measures["steps to 0.6"].mean in {10, 15, 20, 25, 30}


def test_best_of_picks_the_best_learning_rate_per_setting(swept):
    found = psgdsim.compare(swept, best_of="optimizer.learning_rate")
    assert [row.settings["optimizer.learning_rate"] for row in found.rows] == ["0.3", "0.3"]
    assert {row.settings["world_size"] for row in found.rows} == {"1", "2"}
    with pytest.raises(PsgdsimError, match="do not differ in 'learning_rat'; did you mean"):
        psgdsim.compare(swept, best_of="learning_rat")


# --- pictures -------------------------------------------------------------------------------------------------------


@pytest.fixture(autouse=True)
def _no_display():
    import matplotlib as mpl
    import matplotlib.pyplot as plt

    with mpl.rc_context({"backend": "Agg"}):
        yield
    plt.close("all")


def test_speed_up_has_a_curve_for_each_setting_and_a_margin_over_seeds(swept):
    curves = speedup_curves(read_named_runs([swept]).runs)
    assert list(curves) == ["learning_rate=1e-06", "learning_rate=0.3"]
    for curve in curves.values():
        assert (list(curve), curve[1]) == ([1, 2], (1.0, 0.0, 2))
        assert 1 < curve[2].mean < 2
    axes = plot(swept, kind="speedup")
    assert len(axes.collections) == 2
    with pytest.raises(PsgdsimError, match="speed-up compares with one rank; there is no run with world_size=1"):
        plot(next(swept.glob("world_size=2*")), kind="speedup")


@pytest.mark.parametrize("kind", ["accuracy", "bytes", "breakdown"])
def test_pictures_have_a_curve_or_bars_for_each_setting(swept, kind):
    axes = plot(swept, kind=kind)
    names = [text.get_text() for text in axes.get_yticklabels()] if kind == "breakdown" else [
        text.get_text() for text in axes.get_legend().get_texts()
    ]  # fmt: skip
    assert names[0] == "number of workers = 1, learning rate = 1e-06"
    assert len(names) == 4


def test_time_to_a_target_shows_runs_that_never_reach_it(swept):
    axes = plot(swept, target=0.6)
    assert axes.get_ylabel() == "time to a test accuracy of 0.6 [s]"
    never, reached = (line.get_ydata() for line in axes.lines if "learning rate" in line.get_label())
    assert (len(reached), [math.isnan(time) for time in never]) == (2, [True, True])
    ended = [line for line in axes.lines if line.get_markerfacecolor() == "white"]
    assert [len(line.get_xdata()) for line in ended] == [4, 0, 0]  # the last one is that of the legend

    one_size = list(swept.glob("world_size=2*"))
    assert [text.get_text() for text in plot(*one_size, target=0.6).get_yticklabels()] == [
        "learning rate = 0.3", "learning rate = 1e-06",
    ]  # fmt: skip
    assert plot(swept, kind="accuracy", target=0.6).lines[-1].get_ydata() == [0.6, 0.6]


def test_time_and_throughput_over_a_setting(swept):
    axes = plot(swept, kind="throughput")
    assert [text.get_text() for text in axes.get_legend().get_texts()] == [
        "learning rate = 1e-06",
        "learning rate = 0.3",
    ]
    assert axes.lines[0].get_xdata().tolist() == [1, 2]
    assert axes.lines[0].get_ydata()[0] == pytest.approx(8 / 10e-3)
    axes = plot(swept, target=0.6, over="optimizer.learning_rate")
    assert (axes.get_xlabel(), axes.get_xscale()) == ("learning rate", "log")
    assert [math.isnan(time) for time in axes.lines[0].get_ydata()] == [True, False]
    names = [text.get_text() for text in plot(*swept.glob("*=0.3*"), target=0.6).get_legend().get_texts()]
    assert names == ["all"]  # none ended without reaching it


def test_parts_of_the_time_add_up(swept):
    bars = plot(swept, kind="breakdown").patches
    assert [sum(bar.get_width() for bar in bars[row::4]) for row in range(4)] == pytest.approx([100] * 4)


def test_ages_of_gradients(tiny, tmp_path):
    changes = {"world_size": 3, "strategy": {"kind": "parameter_server", "sync": "async"}, "max_steps": 30}
    run = psgdsim.run({**tiny, **changes, "compute": {"kind": "constant", "time": "1 ms"}}, out=tmp_path / "run")
    bars = plot(run.folder, kind="staleness").patches
    assert sum(bar.get_height() for bar in bars) == pytest.approx(100)
    assert len(bars) == len(run.summary["staleness"]["histogram"])


def test_invalid_plot_requests_are_refused(swept):
    with pytest.raises(PsgdsimError, match="there is no plot 'speedups'; did you mean 'speedup'"):
        plot(swept, kind="speedups")
    with pytest.raises(PsgdsimError, match="expected a single run for this plot; got 8"):
        plot(swept, kind="timeline")
    with pytest.raises(PsgdsimError, match=r"expected a test accuracy such as 0\.9 for this plot; got none"):
        plot(swept, kind="target")
    with pytest.raises(PsgdsimError, match="a plot of 'speedup' has none"):
        plot(swept, kind="speedup", target=0.9)
    with pytest.raises(PsgdsimError, match="over: the runs do not differ in 'learning_rat'; did you mean 'optim"):
        plot(swept, kind="throughput", over="learning_rat")
    with pytest.raises(PsgdsimError, match="a plot of 'speedup' is not drawn over a setting"):
        plot(swept, over="optimizer.learning_rate")
    with pytest.raises(PsgdsimError, match="expected a run whose ranks do not wait"):
        plot(swept, kind="staleness")


def test_runs_without_accuracy_are_compared_and_plotted_by_loss(tiny, tmp_path):
    scenario = {**tiny, "model": {"kind": "linear_regression"}, "data": {"kind": "synthetic_linear"}}
    slow, quick = (
        psgdsim.run(scenario, out=tmp_path / rate, overrides=f"optimizer.learning_rate={rate}")
        for rate in ("0.001", "0.05")
    )
    folders, loss = (slow.folder, quick.folder), quick.summary["final"]["test_loss"]
    assert psgdsim.compare(*folders).rows[0].measures["test loss"].mean == loss
    found = psgdsim.compare(*folders, target_loss=1.001 * loss)
    assert [row.measures[found.by].num for row in found.rows] == [1, 0]
    for kind, end in {"loss": quick.summary["time_s"], "loss-bytes": quick.summary["bytes"]["total"] / 1e6}.items():
        assert plot(*folders, kind=kind).lines[1].get_xydata()[-1] == pytest.approx([end, loss])
    with pytest.raises(PsgdsimError, match='these have only a loss: use kind="loss"'):
        plot(*folders, kind="bytes")
    with pytest.raises(PsgdsimError, match="use target_loss="):
        psgdsim.compare(*folders, target=0.5)


def test_bytes_are_those_of_all_ranks_also_without_their_rows(tiny, tmp_path):
    scenario = {**tiny, "evaluate": {"every": "2 steps"}}
    folders = [psgdsim.run({**scenario, "trace": trace}, out=tmp_path / trace).folder for trace in ("off", "steps")]
    estimated, counted = (line.get_xdata() for line in plot(*folders, kind="bytes").lines)
    assert len(counted) > 1
    assert estimated == pytest.approx(counted)
