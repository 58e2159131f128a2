"""Commands whose process is told which rank it is."""

import asyncio
import os
from unittest.mock import Mock

import pytest
import typer

from psgdsim.cli.app import worker
from psgdsim.cli.resume import resume
from psgdsim.real.launchers import launch
from psgdsim.real.worker.main import _run_to_exit_code
from psgdsim.real.worker.permissions import WorkerPermissions


def test_a_later_task_of_a_group_that_resumes_is_a_rank_and_leaves_the_folder_alone(monkeypatch, tmp_path):
    monkeypatch.setenv("SLURM_PROCID", "2")
    monkeypatch.setenv("SLURM_STEP_NUM_TASKS", "3")
    monkeypatch.setattr("psgdsim.real.worker.launched.run_task_rank", lambda group: group.rank)
    with pytest.raises(typer.Exit) as ended:
        resume(tmp_path / "nothing")
    assert ended.value.exit_code == 2


def test_a_worker_that_is_started_by_hand_may_ask_for_a_rank(monkeypatch):
    calls = []
    monkeypatch.setenv("PSGDSIM_RANK", "")
    monkeypatch.setattr(
        "psgdsim.real.worker.main.main", lambda *_, **how: calls.append((os.environ["PSGDSIM_RANK"], how))
    )
    with pytest.raises(typer.Exit):
        worker("127.0.0.1:1", rank=3)
    assert calls == [("3", {"permissions": WorkerPermissions(), "is_started_by_hand": True})]


def test_a_task_of_a_launcher_leaves_it_to_the_coordinator_to_fail(monkeypatch):
    monkeypatch.setattr("threading.Timer", Mock())
    assert asyncio.run(_run_to_exit_code(asyncio.sleep(0, 1))) == 1
    monkeypatch.setenv(launch.LAUNCHER_VARIABLE, "torchrun")
    assert asyncio.run(_run_to_exit_code(asyncio.sleep(0, 1))) == 0
