"""cli.launched: a job that is started again finds the folder of its earlier attempt."""

import json
import os
from dataclasses import replace

import pytest
from builders.scenarios import SMALL

from psgdsim import scenario
from psgdsim.cli.launched import should_resume
from psgdsim.core import run_checkpoints
from psgdsim.runs.results.identity import compute_identity


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("SLURM_RESTART_COUNT", "1")
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / "scenario.yaml").write_text("name: a")
    return tmp_path / "run"


def end(folder, status):
    (folder / "summary.json").write_text(json.dumps({"status": status}))


@pytest.mark.parametrize("status", [None, "failed"])
def test_an_attempt_without_a_checkpoint_is_moved_aside(folder, status):
    if status:
        end(folder, status)
        (folder / "checkpoints").mkdir()
    assert not should_resume(folder)
    assert not folder.exists()
    assert (folder.parent / "run.attempt1" / "scenario.yaml").exists()


def test_an_attempt_with_a_checkpoint_is_resumed(folder, monkeypatch):
    end(folder, "failed")
    monkeypatch.setattr(run_checkpoints, "saved_steps", lambda _: [2])
    assert should_resume(folder)


@pytest.mark.parametrize("why", ["completed", "first start", "no run"])
def test_other_folders_stay(folder, monkeypatch, why):
    if why == "completed":
        end(folder, why)
    elif why == "first start":
        monkeypatch.setenv("SLURM_RESTART_COUNT", "0")
    else:
        (folder / "thesis.tex").touch()
    assert not should_resume(folder)
    assert folder.exists()


def task(run_id, agent="a", count=0, **others):
    logs = f"/tmp/torchelastic_{agent}/{run_id}_{agent}/attempt_{count}/0/error.json" if agent else ""
    own = {"RUN_ID": run_id, "ERROR_FILE": logs, "RESTART_COUNT": str(count)}
    return {f"TORCHELASTIC_{name}": value for name, value in own.items()} | others


@pytest.mark.parametrize(
    ("earlier", "now", "changes", "is_resumed"),
    [
        (task("7"), task("7"), [], True),
        (task("7"), task("7", "b"), [], True),
        (task("7", ""), task("7", ""), [], True),
        (task("7"), task("7", count=1), ["seed=9"], True),
        (task("none"), task("none"), [], True),
        (task("none", machine="other"), task("none", "b", count=1), [], True),
        (task("7"), task("8", "b", PSGDSIM_RESTART="1"), [], True),
        (task("7"), task("8", "b"), [], False),
        (task("7"), task("8", "b", count=1), [], False),
        (task("7"), task("7", "b"), ["seed=9"], False),
        (task("7", SLURM_JOB_ID="1"), task("7", "b", SLURM_JOB_ID="2"), [], False),
        (task("7"), task("7", RANK="1", WORLD_SIZE="2", MASTER_ADDR="localhost"), [], False),
        (task("none"), task("none", "b"), [], False),
        (task("none"), task("none", "b", count=1), [], False),
        (task("none", ""), task("none", ""), [], False),
        ({}, task("7", count=1), [], False),
    ],
)
def test_torchrun_resumes_only_the_folder_of_its_job(folder, monkeypatch, earlier, now, changes, is_resumed):
    monkeypatch.delenv("SLURM_RESTART_COUNT")
    monkeypatch.setattr(run_checkpoints, "saved_steps", lambda _: [2])
    file = folder.parent / "job.yaml"
    file.write_text(json.dumps({**SMALL, "strategy": {"kind": "all_reduce"}}))
    with monkeypatch.context() as patch:
        patch.setattr(os, "environ", {**os.environ, **earlier})
        identity = compute_identity(scenario.load(file, ["real.port=4711"]), "real")
    moved = {"machine": earlier["machine"]} if "machine" in earlier else {}
    replace(identity, job={**identity.job, **moved}).write(folder)
    end(folder, "stopped")
    for name, value in now.items():
        monkeypatch.setenv(name, value)
    assert should_resume(folder, file, changes) == is_resumed
    assert folder.exists()
