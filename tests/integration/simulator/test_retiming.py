"""Train once, time many: a run that takes its values from another equals one that trains."""

from __future__ import annotations

import gc
import json
import weakref

import pytest
from builders.scenarios import star
from instruments.run_folders import assert_same_results, retimed

import psgdsim
from psgdsim.runs import strategy_workload
from psgdsim.runs.reused_run import TaskCache
from psgdsim.runs.sweeps.plan import plan
from psgdsim.runs.sweeps.value_sharing import group_jobs

SLOW = {"topology": star("1 Mbit/s", "3 ms", multicast="native")}
EVERYTHING = {"every": "2 steps", "metrics": ["f1"], "per_worker": True, "at_start": True, "keep_best": "test_loss"}


@pytest.mark.parametrize(
    "changes",
    [
        {"evaluate": EVERYTHING, "model": {"kind": "mlp", "hidden": [2] * 11}},
        {"strategy": {"kind": "diloco", "period": 2}, "target_accuracy": 0.15, "max_steps": 40},
        {"strategy": {"kind": "sgp"}, "trace": "off"},
        {"strategy": {"kind": "fedavg", "client_fraction": 0.5, "local_steps": 2}},
    ],
    ids=["metrics", "target", "gossip", "federated"],
)
def test_a_retimed_run_equals_a_full_one(changes, tiny, tmp_path, monkeypatch):
    scenario = tiny | {"evaluate": {"every": "2 steps"}} | changes
    source = psgdsim.run(scenario, out=tmp_path / "source")
    cache = TaskCache()
    retimed(scenario | {"compute": {"kind": "constant", "time": "1 s"}}, source.folder, tmp_path / "earlier", cache)
    with monkeypatch.context() as patch:
        patch.delattr(strategy_workload, "build")  # the second one has the task of the first
        found = retimed(scenario | SLOW, source.folder, tmp_path / "retimed", cache)
    assert found.summary["values_from"] == "source"
    assert found.summary["time_s"] > source.summary["time_s"]
    assert_same_results(found, psgdsim.run(scenario | SLOW, out=tmp_path / "full"))


def test_a_codec_that_only_the_large_model_plays_counts_as_used(tiny, tmp_path):
    large = {"parameters": 64 * 64, "layers": 1, "width": 64, "scale_rank": True}
    scenario = tiny | {"timed_as": large, "codec": {"kind": "power_sgd", "rank": 2}, "max_steps": 1}
    source = psgdsim.run(scenario, out=tmp_path / "source")
    found = retimed(scenario | SLOW, source.folder, tmp_path / "retimed")
    assert found.summary["values_from"] == "source"
    assert found.summary["remarks"] == source.summary["remarks"]


def test_a_retimed_run_does_not_keep_its_data_alive(tiny, tmp_path, monkeypatch):
    source, built, build = psgdsim.run(tiny, out=tmp_path / "source"), [], strategy_workload.build
    monkeypatch.setattr(
        strategy_workload, "build", lambda *args, **keys: built.append(build(*args, **keys)) or built[0]
    )
    assert retimed(tiny | SLOW, source.folder, tmp_path / "retimed").summary["values_from"] == "source"
    task = weakref.ref(built.pop().task)
    gc.collect()
    assert task() is None


def test_a_run_trains_if_its_source_is_damaged_or_its_sizes_depend_on_values(tiny, tmp_path):
    source = psgdsim.run(tiny, out=tmp_path / "source")
    (source.folder / "params.npz").unlink()
    found = retimed(tiny | SLOW, source.folder, tmp_path / "damaged").summary
    assert ("values_from" in found, found["params_sha256"]) == (False, source.summary["params_sha256"])
    tiny |= {"codec": {"kind": "qsgd", "coding": "elias"}, "strategy": {"kind": "all_reduce"}}
    source = psgdsim.run(tiny, out=tmp_path / "packed")
    found = retimed(tiny | SLOW, source.folder, tmp_path / "again").summary
    assert ("values_from" in found, found["bytes"]) == (False, source.summary["bytes"])


def test_another_scenario_does_not_get_the_task_of_the_previous_run(tiny, tmp_path):
    source = psgdsim.run(tiny, out=tmp_path / "source")
    retimed(tiny | SLOW, source.folder, tmp_path / "first")
    longer = tiny | SLOW | {"max_steps": source.summary["steps"] + 1}
    assert retimed(longer, source.folder, tmp_path / "second").summary["steps"] == longer["max_steps"]


def test_jobs_with_the_same_values_run_in_a_row(tiny):
    jobs, _ = plan(tiny, {"topology.bandwidth": ["1 Mbit/s", "1 Gbit/s"]}, 2, "sim")
    assert group_jobs(jobs) == [jobs[0], jobs[2], jobs[1], jobs[3]]


@pytest.mark.real
def test_a_sweep_trains_once_unless_time_decides_the_values(tiny, tmp_path):
    strategies = [{"kind": "all_reduce"}, {"kind": "parameter_server", "sync": "async"}]
    for bandwidths in (["1 Mbit/s", "10 Mbit/s"], ["1 Mbit/s", "10 Mbit/s", "1 Gbit/s"]):
        done = psgdsim.sweep(tiny, {"strategy": strategies, "topology.bandwidth": bandwidths}, out=tmp_path, jobs=2)
    summaries = [json.loads((run.folder / "summary.json").read_text()) for run in done.runs]
    assert ["values_from" in each for each in summaries] == [False, True, True, False, False, False]
    assert summaries[0]["time_s"] > summaries[1]["time_s"] > summaries[2]["time_s"]
