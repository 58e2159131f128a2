"""The fingerprint of a run, and what `sweep`, `resume`, `compare` and `--what-if` make of it."""

from __future__ import annotations

import json
import os
import shutil
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from builders.finished_run import SCENARIO, write_run

import psgdsim
from psgdsim import scenario
from psgdsim.report.compare.formats import as_cells
from psgdsim.report.explain import what_if
from psgdsim.runs.results.identity import compute_identity
from psgdsim.runs.results.provenance import psgdsim_versions
from psgdsim.runs.sweeps import load_sweep
from psgdsim.runs.sweeps.plan import plan
from psgdsim.runs.sweeps.reuse import match_finished_runs
from psgdsim.runs.sweeps.table import SweepRecord, SweepTableWriter
from psgdsim.scenario.examples import examples
from psgdsim.scenario.non_defaults import non_default_settings
from psgdsim.scenario.stored import AS_WRITTEN
from psgdsim.scenario.sweep import yaml_values


def key(data: dict[str, Any], mode: str = "sim") -> str:
    return compute_identity(scenario.from_dict(data), mode).key


def test_only_what_changes_a_result_changes_the_key(tiny):
    defaults = {"name": "other", "codec": {"kind": "identity"}, "real": {"heartbeat_timeout": "10000 ms"}}
    assert key({**tiny, **defaults}) == key(tiny) == key(dict(reversed(tiny.items())))
    assert len({key(tiny), key(tiny, "real"), key({**tiny, "seed": 2}), key({**tiny, "codec": {"kind": "cast"}})}) == 4
    assert non_default_settings(scenario.from_dict(tiny))["optimizer"] == {"kind": "sgd", "learning_rate": 0.1}


def test_a_scenario_has_the_same_settings_with_its_defaults_written_out():
    for name in examples():
        found = scenario.load(name)
        settings = non_default_settings(found)
        assert non_default_settings(scenario.loads(scenario.dump(found))) == settings, name
        assert non_default_settings(scenario.from_dict({"name": "x", **settings})) == settings, name


def test_the_content_of_folders_and_tokenizers_counts(tiny, tmp_path):
    texts, tokenizer = tmp_path / "texts", tmp_path / "tokenizer.json"
    (texts / "more").mkdir(parents=True)
    data = {**tiny, "data": {"kind": "text", "path": str(texts), "tokenizer": str(tokenizer)}}
    keys = []
    for file, text in ((texts / "more" / "a.txt", "a"), (texts / "more" / "a.txt", "b"), (tokenizer, "{}")):
        file.write_text(text)
        keys.append(key(data))
    assert len({*keys}) == 3
    write_run(texts / "run")
    (texts / ".DS_Store").write_text("of the system")
    assert key(data) == keys[-1]


def test_a_module_that_a_plugin_imports_counts(tiny, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "plugin_of_a_key.py").write_text("import part_of_a_key\n")
    keys = set()
    for rate in (1, 2):
        (tmp_path / "part_of_a_key.py").write_text(f"RATE = {rate}\n")
        keys.add(key({**tiny, "plugins": ["plugin_of_a_key"]}))
    assert len(keys) == 2
    del sys.modules["plugin_of_a_key"], sys.modules["part_of_a_key"]


# --- sweeps ---------------------------------------------------------------------------------------------------


def test_a_sweep_gives_up_only_its_own_failed_attempts(tiny, tmp_path):
    jobs, _ = plan(tiny, {"seed": list("12345")}, None, "sim")
    real, _ = plan(tiny, {"seed": ["1"]}, None, "real")
    folders = [write_run(tmp_path / job.name) for job in jobs]
    SweepRecord(folders[0], real[0].key, jobs[0].settings, None).write()
    for i in (1, 2):
        SweepRecord(folders[i], jobs[i].key, jobs[i].settings, "failed").write()
    (folders[2] / "notes.txt").write_text("mine")
    SweepRecord(folders[4], jobs[4].key, jobs[4].settings, None).write()
    replace(compute_identity(jobs[4].resolved, "sim"), device="tpu (elsewhere)").write(folders[4])
    found, kept = match_finished_runs(jobs, tmp_path, is_local=True)
    assert ([job.name for job in found], kept) == (["seed=1-2", "seed=2", "seed=3-2", "seed=4-2", "seed=5-2"], {})
    assert list(match_finished_runs(jobs, tmp_path, is_local=False)[1]) == ["seed=5"]


def test_a_whole_part_does_not_replace_a_value_within_it(tiny):
    axes = {"optimizer.learning_rate": ["0.01", "0.5"], "optimizer": ["{kind: adam}"]}
    jobs, _ = plan(tiny, axes, None, "sim")
    assert [job.resolved.optimizer.parameters["learning_rate"] for job in jobs] == [0.01, 0.5]


def test_numbers_of_numpy_are_numbers(tiny):
    assert yaml_values(np.logspace(-2, -1, 2), "a") == yaml_values([np.float64(0.01), 0.1], "a") == ["0.01", "0.1"]
    assert yaml_values([(np.int64(8), 8)], "a") == yaml_values(np.array([[8, 8]]), "a") == ["[8, 8]"]
    data = {**tiny, "world_size": np.int64(2), "sweep": {"grid": {"seed": np.arange(2)}}}
    assert len(plan(data, {}, None, "sim")[0]) == 2


def test_labels_stay_text(tmp_path):
    labels = ["1.10", "1.1", "007", "=1+1", "-x"]
    (tmp_path / "s.yaml").write_text(SCENARIO + "sweep:\n  settings:\n" + "".join(f"  - name: {x}\n" for x in labels))
    for num in (3, 5):
        jobs = plan(tmp_path / "s.yaml", {}, None, "sim")[0][:num]
        table = SweepTableWriter(tmp_path, [job.name for job in jobs], ["name"])
        for job in jobs:
            table.add(SweepRecord(tmp_path / job.name, job.key, job.settings, None))
        table.write()
        assert load_sweep(tmp_path).table["name"].tolist() == labels[:num]
        assert load_sweep(tmp_path).to_pandas()["name"].tolist() == labels[:num]
    assert "\n'=1+1," in (tmp_path / "sweep.csv").read_text()


# --- compare --------------------------------------------------------------------------------------------------


def made(folder: Path, *changes: str, swept: dict[str, str] | None = None, **summary: Any) -> Path:
    """Write the folder of a run with some settings, without running it."""
    found = scenario.loads(SCENARIO, overrides=[*changes, *(f"{key}={value}" for key, value in (swept or {}).items())])
    folder.parent.mkdir(exist_ok=True)
    write_run(folder, seed=found.seed, **summary)
    (folder / "scenario.yaml").write_text(scenario.dump(found))
    compute_identity(found, "sim").write(folder)
    if swept is not None:
        SweepRecord(folder, "", swept, None).write()
    return folder


def settings(*folders: Path) -> list[dict[str, str]]:
    return [dict(row.settings) for row in psgdsim.compare(*folders).rows]


@pytest.mark.parametrize("other", ["0.1", "0.5"])
def test_sweeps_differ_in_what_they_did_not_sweep(tmp_path, other):
    first = made(tmp_path / "a" / "x", swept={"optimizer.learning_rate": "0.1"})
    second = made(tmp_path / "b" / "x", "strategy={kind: local_sgd}", swept={"optimizer.learning_rate": other})
    kinds = [each["strategy"].rstrip("}").partition(",")[0] for each in settings(first, second)]
    assert kinds == ["{kind: all_reduce", "{kind: local_sgd"]


def test_runs_differ_in_their_data_and_device(tmp_path):
    folders = []
    for seed in (0, 1):
        (tmp_path / "t.csv").write_text(f"x,y\n{seed},1\n")
        folders.append(made(tmp_path / f"run{seed}", f"seed={seed}", f"data={{kind: table, path: {tmp_path}/t.csv}}"))
    assert [list(each) for each in settings(*folders)] == [["inputs"]] * 2
    folders = [made(tmp_path / device) for device in ("cpu", "gpu")]
    for folder in folders:
        replace(compute_identity(scenario.loads(SCENARIO), "sim"), device=folder.name).write(folder)
    assert settings(*folders) == [{"device": "cpu"}, {"device": "gpu"}]


def test_keys_added_by_a_later_version_do_not_distinguish_runs(tmp_path):
    old, new = made(tmp_path / "old"), made(tmp_path / "new", "seed=1")
    (old / "fingerprint.json").unlink()
    text = (new / "scenario.yaml").read_text()
    (new / "scenario.yaml").write_text(text.replace("  kind: sgd\n", "  kind: sgd\n  later: 1\n") + "later: null\n")
    assert settings(old, new) == [{}]


def test_compare_warns_of_duplicate_and_failed_seeds(tmp_path):
    folders = [made(tmp_path / name, f"seed={seed}") for name, seed in zip("abc", (0, 1, 0), strict=True)]
    folders.append(made(tmp_path / "d", "seed=2", status="failed", error={"message": "rank 1 crashed"}))
    found = psgdsim.compare(*folders, folders[0])
    assert as_cells(found)[1][0] == "2 of 3"
    assert found.remarks == (
        "all: 1 of 4 runs failed: rank 1 crashed (left out)",
        "1 simulations repeat the settings and seed of another, and are left out",
    )


# --- as written -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("change", ["strategy.kind=diloco", "model.hidden=[64]"])
def test_what_if_starts_from_the_scenario_as_it_was_written(tiny, tmp_path, change):
    more = {"strategy": {"kind": "local_sgd"}, "compute": {"kind": "flops", "rate": "1 MFLOP/s"}, "max_steps": 17}
    file = tmp_path / "mine.yaml"
    file.write_text("# a comment\n" + json.dumps({**tiny, **more}))
    run = psgdsim.run(file, out=tmp_path / "run")
    assert (run.folder / AS_WRITTEN).read_text() == file.read_text()
    then = psgdsim.run(file, out=tmp_path / "then", overrides=change).summary
    assert what_if(run.folder, change).seconds == then["time_s"] != run.summary["time_s"]


# --- folders without a fingerprint ----------------------------------------------------------------------------


@pytest.fixture
def old(tmp_path, monkeypatch):
    """Runs with checkpoints and a record, and a sweep, as commit bba5c55 wrote them; with their data and scenario."""
    archive = Path(__file__).parents[2] / "support" / "earlier_releases" / "sweeps_and_checkpoints_of_0_1_0.tar.xz"
    shutil.unpack_archive(archive, tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.default_flags
def test_an_old_run_is_resumed_and_compared(old):
    whole = psgdsim.run("old.yaml", out="new", overrides=["checkpoint.every=2 steps", "max_steps=4"])
    os.utime("table.csv")
    again = psgdsim.resume("sim", overrides="max_steps=4")
    assert again.summary["params_sha256"] == whole.summary["params_sha256"]
    assert again.summary["remarks"][0].startswith("the input table.csv is newer than the run")
    assert psgdsim_versions(again) == ["0.1.0", psgdsim.__version__]
    rates = [row.measures["rows/s"] for row in psgdsim.compare("new", "sweep", "real", "fedavg").rows]
    assert sorted(rate.num for rate in rates) == [0, 1, 1, 1, 1]  # the old folder of FedAvg does not tell


@pytest.mark.real
@pytest.mark.default_flags
@pytest.mark.usefixtures("old")
def test_an_old_real_run_is_resumed_with_its_samples():
    assert psgdsim.resume("real", overrides="max_steps=4").summary["samples"] == 4 * 2 * 2
