"""cli.launched: a job that is started again finds the folder of its earlier attempt."""

import json

import pytest

from psgdsim.cli.launched import is_to_resume
from psgdsim.core import run_checkpoints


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
    assert not is_to_resume(folder)
    assert not folder.exists()
    assert (folder.parent / "run.attempt1" / "scenario.yaml").exists()


def test_an_attempt_with_a_checkpoint_is_resumed(folder, monkeypatch):
    end(folder, "failed")
    monkeypatch.setattr(run_checkpoints, "saved_steps", lambda _: [2])
    assert is_to_resume(folder)


@pytest.mark.parametrize("why", ["completed", "first start", "no run"])
def test_other_folders_stay(folder, monkeypatch, why):
    if why == "completed":
        end(folder, why)
    elif why == "first start":
        monkeypatch.setenv("SLURM_RESTART_COUNT", "0")
    else:
        (folder / "thesis.tex").touch()
    assert not is_to_resume(folder)
    assert folder.exists()
