"""Samples and times mean the same for every strategy, and in every tool."""

from __future__ import annotations

import matplotlib.pyplot as plt
import pytest
from builders.finished_run import write_run
from builders.scenarios import sized_scenario

import psgdsim
from psgdsim.report import plot_timeline, rows_per_second
from psgdsim.report.compare.groups import LabelledRun
from psgdsim.report.explain import explain
from psgdsim.report.explain.limits import main_bottleneck
from psgdsim.report.explain.timeline import mark_critical_path
from psgdsim.report.plots.colours import curve_style
from psgdsim.report.series import speedup_curves
from psgdsim.runs.tracking.points import points

SCENARIO = sized_scenario(
    "progress", world_size=4, parameters=1000, batch_size=8, max_steps=8,
    data={"kind": "none", "num_samples": 320}, compute={"kind": "constant", "time": "10 ms", "rows": 8},
)  # fmt: skip
SLOW = {"kind": "fixed_slow_set", "time": "10 ms", "delay": "90 ms", "ranks": [1]}


@pytest.mark.parametrize(
    ("strategy", "rate"),
    [
        ({"kind": "all_reduce", "accumulation": 2}, 3200),
        ({"kind": "all_reduce", "redundancy": 2}, 1600),
        ({"kind": "parameter_server", "sync": "async"}, 3200),
        ({"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 2}, 3200),
        ({"kind": "fedavg", "client_fraction": 0.5}, 1600),
        ({"kind": "easgd"}, 3200),
        ({"kind": "async_diloco", "period": 4}, 3200),
    ],
    ids=str,
)
def test_throughput_is_that_of_the_workers_at_every_trace_level(strategy, rate, tmp_path):
    for trace in ("steps", "off"):
        run = psgdsim.run({**SCENARIO, "strategy": strategy, "trace": trace}, out=tmp_path / trace)
        assert rows_per_second(run) == pytest.approx(rate)


def test_an_export_has_the_steps_and_times_of_the_evaluated_model(tmp_path):
    changes = {"model": {"kind": "quadratic"}, "compute": SLOW, "evaluate": {"every": "2 steps"}}
    run = psgdsim.run({**SCENARIO, **changes, "strategy": {"kind": "parameter_server", "sync": "async"}}, out=tmp_path)
    times = {point["step"]: point["time_s"] for point in points(run)}
    assert list(times) == list(range(1, 9))
    assert list(times.values()) == sorted(times.values())
    assert [times[step] for step in run.evals["step"]] == run.evals["time"].tolist()


def test_only_a_slow_rank_is_called_slow_and_its_marks_can_be_drawn(tmp_path):
    strategy = {"kind": "fedavg", "client_fraction": 0.7}
    run = psgdsim.run({**SCENARIO, "strategy": strategy, "compute": SLOW}, out=tmp_path)
    found = explain(tmp_path)
    assert [bound.what.partition(",")[0] for bound in found.bounds] == ["gradients of rank 1", "gradients"]
    assert main_bottleneck(run)[1] == found.limit == found.bounds[0]
    mark_critical_path(tmp_path, found.marks)
    axes = plot_timeline(run)
    plt.close(axes.figure)
    assert len(axes.get_yticks()) == 5


def test_all_curves_of_speed_up_have_the_fastest_single_rank_as_baseline(tmp_path):
    rates = {("ring", 1): 100, ("ring", 4): 300, ("server", 1): 20, ("server", 4): 80, ("gossip", 4): 200}
    folders = {
        key: write_run(tmp_path / str(key), world_size=key[1], samples=rate, time_s=1) for key, rate in rates.items()
    }
    curves = speedup_curves(
        [LabelledRun(psgdsim.load_run(folder), {"name": key[0]}) for key, folder in folders.items()]
    )
    assert {name: curve[4].mean for name, curve in curves.items()} == {"ring": 3, "server": 0.8, "gossip": 2}


def test_no_two_curves_look_alike():
    assert len({tuple(curve_style(place).values()) for place in range(96)}) == 96


def test_the_throughput_of_backup_workers_does_not_depend_on_the_length_of_the_run(tmp_path):
    for steps in (1, 2, 3):
        scenario = {**SCENARIO, "strategy": "backup_workers", "max_steps": steps}
        assert rows_per_second(psgdsim.run(scenario, out=tmp_path / str(steps))) == pytest.approx(3 * 8 / 0.01)
