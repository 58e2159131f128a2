"""Finished results survive whatever goes wrong later, and a run on another machine is not taken for dead."""

from __future__ import annotations

import json
import os
import shutil
import time
from pathlib import Path

import pytest
from builders.finished_run import accept_edits
from builders.scenarios import small_scenario, star
from harness.stopped_runs import even_if_stopped

import psgdsim
from psgdsim.base.errors import Interrupted, PsgdsimError, ScenarioError
from psgdsim.core import run_checkpoints
from psgdsim.runs import strategy_workload
from psgdsim.runs.results import backup, liveness
from psgdsim.runs.results.claim import claim_folder

SCENARIO = small_scenario(
    "kept", world_size=2, batch_size=2, max_steps=4,
    checkpoint={"every": "2 steps"}, model={"kind": "linear_regression"}, data={"kind": "table", "path": "table.csv"},
    optimizer={"kind": "sgd", "learning_rate": 0.01, "schedule": {"kind": "cosine", "total_steps": 12}},
    compute={"kind": "constant", "time": "10 ms"}, topology=star("1 Gbit/s", "1 us"),
)  # fmt: skip


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    folder = tmp_path_factory.mktemp("original")
    (folder / "table.csv").write_text("x,y\n" + "".join(f"{i % 7},{i % 7 / 2}\n" for i in range(40)))
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        psgdsim.run(SCENARIO, out="run")
    return folder


@pytest.fixture
def run(original, tmp_path, monkeypatch):
    shutil.copytree(original, tmp_path / "copy")
    monkeypatch.chdir(tmp_path / "copy")
    return Path("run")


def files(folder: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in folder.iterdir() if file.is_file()}


@pytest.mark.parametrize(
    ("file", "change", "message"),
    [
        ("table.csv", "max_steps=6", "the input table.csv has changed"),
        ("run/scenario.yaml", "max_steps=6", "scenario.yaml: optimizer: expected .*0.01.* got .*0.02"),
        (None, "max_time=25 ms", "max_time counts from the start of the run"),
    ],
)
def test_a_refused_resume_leaves_everything(run, file, change, message):
    if file is not None:
        Path(file).write_text(Path(file).read_text().replace("0.01", "0.02").replace("0.5", "0.6"))
        accept_edits(run)
    before = files(run)
    with pytest.raises(ScenarioError, match=message):
        psgdsim.resume(run, overrides=["max_steps=6", change])
    assert files(run) == before


def ending_with(error, monkeypatch):
    monkeypatch.setattr(
        strategy_workload, "validate_outcome", lambda _experiment, _mode, outcome: setattr(outcome, "error", error)
    )


def test_a_resume_that_fails_leaves_the_completed_run(run, monkeypatch):
    before = files(run)
    with monkeypatch.context() as patch:
        ending_with(PsgdsimError("bad luck"), patch)
        failed = psgdsim.resume(run, overrides="max_steps=10", check=False)
    assert (failed.folder, psgdsim.load_run(failed.folder).summary["status"]) == (run / backup.FAILED_FOLDER, "failed")
    assert files(run) == before
    assert run_checkpoints.saved_steps(run) == [4, 8, 10]
    assert psgdsim.resume(run, overrides="max_steps=12").summary["status"] == "completed"
    assert [each.name for each in run.iterdir() if each.is_dir()] == ["checkpoints"]
    assert run_checkpoints.saved_steps(run) == [10, 12]


def test_a_resume_that_is_stopped_or_crashes_keeps_the_completed_run(run, monkeypatch):
    before = files(run)
    monkeypatch.setattr(strategy_workload, "validate_outcome", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        psgdsim.resume(run, overrides="max_steps=5")
    assert files(run) == before
    ending_with(Interrupted(2), monkeypatch)
    assert even_if_stopped(psgdsim.resume, run, overrides="max_steps=7", check=False).summary["status"] == "stopped"
    assert files(run / backup.LAST_COMPLETED) == before


def test_resume_refuses_to_overwrite_a_user_folder_named_like_the_backup(run):
    (run / backup.BACKUP_FOLDER).mkdir()
    shutil.copy(run / "summary.json", run / backup.BACKUP_FOLDER)
    with pytest.raises(PsgdsimError, match="rename it"):
        psgdsim.resume(run, overrides="max_steps=5")
    assert (run / backup.BACKUP_FOLDER / "summary.json").exists()


@pytest.mark.parametrize(("steps", "keep", "whole"), [(3, 1, [3]), (4, 1, [4]), (6, 2, [4, 6])])
def test_a_damaged_checkpoint_is_not_among_those_kept(run, steps, keep, whole):
    (run / "checkpoints" / "step-4.safetensors").write_bytes(b"")
    psgdsim.resume(run, overrides=[f"max_steps={steps}", f"checkpoint.keep={keep}"])
    sizes = {
        step: run_checkpoints._checkpoint_path(run, step).stat().st_size for step in run_checkpoints.saved_steps(run)
    }
    assert [step for step, size in sizes.items() if size] == whole


def test_a_run_on_another_machine_lives_while_it_touches_its_status(tmp_path, monkeypatch):
    status = tmp_path / "live" / "status.json"
    status.parent.mkdir()
    status.write_text(json.dumps({"status": "running", "machine": "elsewhere", "process": None}))
    monkeypatch.setattr(liveness, "HEARTBEAT_INTERVAL", 0.01)
    heartbeat = liveness.FileHeartbeat(status)
    with pytest.raises(PsgdsimError, match="still running"):
        psgdsim.resume(tmp_path)
    heartbeat.stop()
    os.utime(status, (0, time.time() - 2 * liveness.HEARTBEAT_TIMEOUT))
    assert psgdsim.load_run(tmp_path).summary["status"] == "killed"


def test_sweeps_take_turns_without_locks(tmp_path, monkeypatch):
    monkeypatch.setattr("psgdsim.runs.results.claim.try_lock", lambda *_, **__: None)
    monkeypatch.setattr(liveness, "HEARTBEAT_INTERVAL", 0.01)
    for _ in range(2):
        with (
            claim_folder(tmp_path),
            pytest.raises(PsgdsimError, match="another command is still running"),
            claim_folder(tmp_path),
        ):
            pass
