"""A sweep from the command line and from Python: one table, one folder for each run, nothing run twice."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.runs.results import backup
from psgdsim.runs.sweeps import load_sweep
from psgdsim.runs.sweeps.plan import plan
from psgdsim.runs.sweeps.reuse import match_finished_runs
from psgdsim.runs.sweeps.table import SweepRecord


def test_a_sweep_has_a_row_and_a_folder_for_each_run(tiny, tmp_path):
    lines = []
    done = psgdsim.sweep(tiny, {"world_size": [1, 2]}, seeds=2, out=tmp_path / "s", jobs=1, announce=lines.append)
    assert done.table["world_size"].tolist() == [1, 1, 2, 2]
    assert set(done.table["status"]) == {"completed"}
    alone = psgdsim.run({**tiny, "world_size": 2}, out=tmp_path / "alone").summary
    row = done.table["seed"].tolist().index(alone["seed"]) + 2
    assert (done.table["time_s"][row], done.table["nbytes"][row]) == (alone["time_s"], alone["bytes"]["total"])
    assert done.runs[row].summary["params_sha256"] == alone["params_sha256"]
    assert lines[-1].startswith("4/4  world_size=2,seed=")

    lines.clear()
    more = psgdsim.sweep(tiny, {"world_size": "1..3"}, seeds=2, out=tmp_path / "s", jobs=1, announce=lines.append)
    assert lines[0] == "4 of 6 runs are there already"
    assert [line.partition("  ")[0] for line in lines[1:]] == ["1/2", "2/2"]
    assert len(load_sweep(tmp_path / "s").runs) == len(more.runs) == 6


def test_a_run_that_fails_is_a_row(tiny, tmp_path):
    faults = {"faults": [[], [{"kind": "crash", "rank": 1, "at_step": 2}]]}
    done = psgdsim.sweep({**tiny, "world_size": 2}, faults, out=tmp_path / "s", jobs=1)
    assert done.table["status"].tolist() == ["completed", "failed"]
    assert "rank 1" in done.table["error"][1]
    assert len(done.runs) == 1


def test_killed_sweep_resumes_and_reuses_finished_runs(tiny, tmp_path, bin_folder):
    from psgdsim import scenario

    file = tmp_path / "case.yaml"
    file.write_text(scenario.dump(scenario.from_dict(tiny)))
    command = [bin_folder / "psgdsim", "sweep", str(file), "--set", "seed=1..6", "--jobs", "1", "--out", "s"]
    first = subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True, start_new_session=True)
    assert first.stderr is not None
    assert first.stderr.readline().startswith("1/6  seed=1  completed")
    first.send_signal(signal.SIGKILL)
    first.communicate()
    second = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert second.returncode == 0, second.stderr
    assert " of 6 runs are there already\n" in second.stderr
    assert set(load_sweep(tmp_path / "s").table["status"]) == {"completed"}


def test_leftovers_of_interrupted_runs_do_not_block_a_sweep(tiny, tmp_path):
    for name in ("seed=1", "seed=2"):
        (tmp_path / "s" / name / "live").mkdir(parents=True)
    (tmp_path / "s" / "seed=2" / ".scenario.yaml.f00").write_text("cut o")
    done = psgdsim.sweep(tiny, {"seed": "1,2"}, out=tmp_path / "s", jobs=1)
    assert done.table["status"].tolist() == ["completed", "completed"]


def test_two_sweeps_do_not_write_into_one_folder(tiny, tmp_path, monkeypatch):
    monkeypatch.setattr("psgdsim.runs.results.claim.RELEASE_TIMEOUT", 0.1)

    def second(_line):
        with pytest.raises(PsgdsimError, match="another command is still running in this folder"):
            psgdsim.sweep(tiny, {"seed": "2"}, out=tmp_path / "s", jobs=1)

    psgdsim.sweep(tiny, {"seed": "1"}, out=tmp_path / "s", jobs=1, announce=second)


def test_a_queue_starts_the_workers(tiny, tmp_path, monkeypatch):
    srun = tmp_path / "srun"
    srun.write_text(
        f'#!/bin/sh\necho "$@" >> {tmp_path}/asked\nwhile [ "${{1#-}}" != "$1" ]; do shift; done\nexec "$@"\n'
    )
    srun.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    done = psgdsim.sweep(tiny, {"seed": "1..3"}, out=tmp_path / "s", jobs=1, executor="slurm")
    assert set(done.table["status"]) == {"completed"}
    assert (tmp_path / "asked").read_text().count("--ntasks=1") == 1
    with pytest.raises(PsgdsimError, match="no executor is called 'slrum'; did you mean 'slurm'"):
        psgdsim.sweep(tiny, executor="slrum")


class Cluster:
    """Stands in for a Dask client: what it is told to run goes through text, as between machines."""

    def __init__(self):
        self.threads, self.asked = ThreadPoolExecutor(2), []

    def nthreads(self):
        return {"a": 1, "b": 1}

    def submit(self, function, *args, pure, **kwargs):
        self.asked.append((function, json.dumps([args, kwargs])))
        args, kwargs = json.loads(self.asked[-1][1])
        return self.threads.submit(function, *args, **kwargs)


@pytest.fixture
def dask(monkeypatch):
    cluster = Cluster()
    current = SimpleNamespace(Client=SimpleNamespace(current=lambda: cluster))
    monkeypatch.setitem(sys.modules, "dask", SimpleNamespace())
    monkeypatch.setitem(sys.modules, "distributed", current)
    yield cluster
    cluster.threads.shutdown()


def test_a_cluster_runs_commands_and_gets_nothing_but_text(tiny, tmp_path, dask):
    done = psgdsim.sweep({**tiny, "world_size": 2}, {"max_steps": "2,3"}, out=tmp_path / "s", executor="dask")
    assert done.table["steps"].tolist() == [2, 3]
    assert [function for function, _ in dask.asked] == [subprocess.run] * 2
    assert {each.name for each in (tmp_path / "s").iterdir() if each.is_dir()} == {"max_steps=2", "max_steps=3"}


def test_failed_cluster_task_is_recorded_in_the_sweep_table(tiny, tmp_path, dask):
    def submit(*_args, **_kwargs):
        raise RuntimeError("the machine went down")

    dask.submit = lambda *_args, **_kwargs: dask.threads.submit(submit)
    done = psgdsim.sweep(tiny, out=tmp_path / "s", executor="dask")
    assert done.table["error"].tolist() == ["its task failed: the machine went down"]


def test_without_a_cluster_nothing_is_started(tiny, tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "distributed", None)
    with pytest.raises(PsgdsimError, match=r'needs Dask: .* install .*"dask>='):
        psgdsim.sweep(tiny, out=tmp_path / "s", executor="dask")

    def current():
        raise ValueError("none")

    monkeypatch.setitem(sys.modules, "dask", SimpleNamespace(config={}))
    monkeypatch.setitem(sys.modules, "distributed", SimpleNamespace(Client=SimpleNamespace(current=current)))
    with pytest.raises(PsgdsimError, match="address of a running scheduler in DASK_SCHEDULER_ADDRESS"):
        psgdsim.sweep(tiny, out=tmp_path / "s", executor="dask")
    assert not (tmp_path / "s").exists()


def test_a_run_on_a_cluster_ends_with_its_sweep(tiny, tmp_path):
    from psgdsim import scenario

    (tmp_path / ".lock").touch()  # and nobody holds it
    text = scenario.dump(scenario.from_dict({**tiny, "max_steps": 10**9}))
    asked = json.dumps({"text": text, "written": text, "mode": "sim", "out": str(tmp_path / "run")})
    command = [sys.executable, "-m", "psgdsim.runs.worker", str(tmp_path / ".lock")]
    assert subprocess.run(command, input=asked, text=True, timeout=120, check=False).returncode == 1


def labelled(tiny, *labels):
    steps = [{"name": label, "max_steps": number} for number, label in enumerate(labels, start=1)]
    return plan({**tiny, "sweep": {"settings": {"length": steps}}}, {}, None, "sim")[0]


def test_existing_runs_are_matched_by_key_not_by_label(tiny, tmp_path):
    for job in labelled(tiny, "short", "long"):
        SweepRecord(tmp_path / job.name, job.key, job.settings, None).write()
        (tmp_path / job.name / "summary.json").write_text("{}")
    jobs, kept = match_finished_runs(labelled(tiny, "long", "longer", "short"), tmp_path, is_local=True)
    assert [job.name for job in jobs] == ["length=short", "length=long", "length=short-2"]
    assert [kept[job.name].settings["length"] for job in jobs[:2]] == ["long", "longer"]
    assert json.loads((tmp_path / "length=short" / "sweep.json").read_text())["settings"]["length"] == "long"


def test_a_plugin_that_changes_meanwhile_is_noticed(tiny, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    plugin = tmp_path / "changing_part_of_a_sweep.py"
    plugin.write_text("")
    spec = {**tiny, "plugins": [plugin.stem]}

    def change(line):
        plugin.write_text("# new")

    done = psgdsim.sweep(spec, {"seed": "1,2"}, out=tmp_path / "s", jobs=1, announce=change)
    assert done.table["status"].tolist() == ["completed", "failed"]
    assert "has changed since the sweep began" in done.table["error"][1]
    assert set(psgdsim.sweep(spec, {"seed": "1,2"}, out=tmp_path / "s", jobs=1).table["status"]) == {"completed"}


def test_a_run_that_was_resumed_keeps_its_folder(tiny, tmp_path):
    [job], _ = plan(tiny, {"world_size": ["2"]}, None, "sim", None)
    SweepRecord(tmp_path / job.name, job.key, job.settings, None).write()
    (tmp_path / job.name / "checkpoints").mkdir()
    backup.back_up_results(tmp_path / job.name)
    assert match_finished_runs([job], tmp_path, is_local=True) == ([job._replace(name=f"{job.name}-2")], {})
