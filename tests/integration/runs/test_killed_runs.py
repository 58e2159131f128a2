"""Whenever a simulation is killed, `resume` ends with the folder of an unbroken run."""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import small_scenario, star
from harness.stopped_runs import even_if_stopped
from instruments.kill_points import kill_points, listing
from instruments.run_folders import way_of_values

import psgdsim
from psgdsim.base.errors import Interrupted, PsgdsimError, ScenarioError
from psgdsim.base.io import file_list
from psgdsim.cli.launched import should_resume
from psgdsim.report.compare.groups import read_runs
from psgdsim.report.html import index
from psgdsim.runs import strategy_workload
from psgdsim.runs.results import backup, recovery
from psgdsim.runs.results.claim import LOCK_FILE
from psgdsim.scenario.stored import scenario_data

SCENARIO: dict[str, Any] = small_scenario(
    "killed", world_size=2, batch_size=2, max_steps=4,
    checkpoint={"every": "2 steps", "keep": 1}, model={"kind": "quadratic", "dim": 2}, data={"kind": "none"},
    evaluate={"every": "2 steps"}, optimizer={"kind": "momentum", "learning_rate": 0.05},
    compute={"kind": "shifted_exponential", "shift": "10 ms", "mean": "1 ms"}, topology=star("1 Gbit/s", "1 us"),
)  # fmt: skip

ENGINES = {
    "event-driven": {"kind": "local_sgd", "period": 3},
    "vectorized": {"kind": "local_sgd", "period": 2},
    "tape": {"kind": "parameter_server", "sync": "async"},
}
ENDS = {
    "max_steps": {"max_steps": 3},
    "max_time": {"max_time": "30 ms", "max_steps": 9},
    "target": {"target": {"metric": "train_loss", "value": 1e9}},
}


@pytest.fixture(autouse=True)
def _without_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fsync", lambda _: None)


def results(folder: Path) -> dict[str, Any]:
    """Return all that must not depend on interruptions."""
    summary = json.loads((folder / "summary.json").read_bytes()) | {"wall_s": None, "compile_s": None}
    files = {file.name: file.read_bytes() for file in folder.iterdir() if file.is_file()}
    paths = listing(folder) - {file_list.FILE}  # a run that is killed just after its summary has no list
    return files | {"summary.json": summary, "log.txt": None, file_list.FILE: None, "paths": paths}


def has_ended(folder: Path) -> bool:
    """Return whether `status` and `compare` call a run completed; they must agree."""
    if not any((folder / name).exists() for name in ("summary.json", "live/status.json")):
        return False
    assert index.read_progress(folder).status == read_runs([folder]).runs[0].result.summary["status"]
    return index.read_progress(folder).status == "completed"


def finish(folder: Path) -> None:
    if has_ended(folder):
        with pytest.raises(ScenarioError, match=r"the run has (ended|reached)|max_time counts"):
            psgdsim.resume(folder)
    else:
        psgdsim.resume(folder)


def resumed_with_kill_points(folder: Path, overrides: Sequence[str] = ()) -> list[Path]:
    with kill_points(folder, folder.with_name(f"{folder.name}-copies")) as killed:
        even_if_stopped(psgdsim.resume, folder, overrides=overrides, check=False)
    return killed


def distinct(killed: Iterable[Path]) -> Iterator[Path]:
    """Recover all folders, and yield those that then differ in more than results."""
    seen = set()
    for folder in killed:
        recovery.reopen_run(folder)
        paths = frozenset(path for path in listing(folder) if not re.search(r"csv|npz|trace|log|tmp", path))
        state = paths, *((folder / name).read_bytes() for name in backup.SETTINGS_FILES)
        if state not in seen:
            seen.add(state)
            yield folder


def killed_at_the_end(scenario: dict[str, Any], folder: Path) -> Path:
    """Run a scenario, and return a copy of its folder with the last checkpoint and no results."""
    copy = folder.with_name("killed")
    psgdsim.run(scenario, out=folder, stage=lambda stage: stage == "saving" and shutil.copytree(folder, copy))
    return copy


@pytest.mark.parametrize("half", [0, 1])
def test_new_run_killed_at_any_point_finishes_with_the_same_results(half: int, tmp_path: Path) -> None:
    with kill_points(tmp_path / "run", tmp_path / "copies") as killed:
        psgdsim.run(SCENARIO, out=tmp_path / "run")
    assert len(killed) > 30
    for folder in killed[half::2]:
        if (folder / "scenario.yaml").exists():
            finish(folder)
        else:
            psgdsim.run(SCENARIO, out=folder)
        assert results(folder) == results(tmp_path / "run"), folder


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("engine", ENGINES)
def test_run_killed_after_the_last_checkpoint_resumes_to_the_same_results(
    engine: str, end: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if engine != "event-driven":
        monkeypatch.setattr("psgdsim.sim.run.FEW_RANKS", 0)
    parts = {"strategy": ENGINES[engine], "model": {"kind": "softmax_regression"}, "data": {"kind": "digits"}}
    killed = killed_at_the_end(SCENARIO | ENDS[end] | parts | {"world_size": 3}, tmp_path / "run")
    said: list[str] = []
    summary = psgdsim.resume(killed, announce=said.append).summary
    assert (way_of_values(summary), summary["ended_by"]) == (engine, end)
    assert said[0].endswith(f"resumes after step {summary['steps']}")
    assert results(killed) == results(tmp_path / "run")


@pytest.mark.parametrize("num_kills", [1, 2])
def test_run_killed_during_a_resume_finishes_with_the_same_results(num_kills: int, tmp_path: Path) -> None:
    folder = killed_at_the_end(SCENARIO, tmp_path / "run")
    if num_kills == 2:
        folder = next(each for each in resumed_with_kill_points(folder) if (each / "steps.csv").exists())
    for each in distinct(resumed_with_kill_points(folder)):
        finish(each)
        assert results(each) == results(tmp_path / "run"), each


@pytest.mark.parametrize("error", [None, Interrupted(2), PsgdsimError("bad luck")], ids=["completes", "stops", "fails"])
def test_run_killed_during_an_extension_finishes_with_the_same_results(
    error: Exception | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    psgdsim.run(SCENARIO, out=tmp_path / "run", overrides="max_steps=2")
    with monkeypatch.context() as patch:
        patch.setattr(
            strategy_workload, "validate_outcome", lambda _experiment, _mode, outcome: setattr(outcome, "error", error)
        )
        killed = resumed_with_kill_points(tmp_path / "run", ["max_steps=4"])
    psgdsim.run(SCENARIO, out=tmp_path / "whole")
    both = {"summary.json", "before/summary.json"}  # until then, the three cases are alike
    first = 0 if error is None else next(i for i, each in enumerate(killed) if both <= listing(each))
    for folder in distinct(killed[first:]):
        with suppress(ScenarioError):  # it had ended
            psgdsim.resume(folder, overrides="max_steps=4")
        assert results(folder) == results(tmp_path / "whole"), folder


def test_an_extension_keeps_its_limit_when_it_is_killed_again(tmp_path: Path) -> None:
    psgdsim.run(SCENARIO, out=tmp_path / "run", overrides="max_steps=2")
    killed = resumed_with_kill_points(tmp_path / "run", ["max_steps=4"])
    folder = next(each for each in killed if {"checkpoints/step-4.safetensors", "live"} <= listing(each))
    for each in resumed_with_kill_points(folder):
        recovery.reopen_run(each)
        assert scenario_data(each)["max_steps"] == 4, each


def test_a_run_without_checkpoints_starts_again(tmp_path: Path) -> None:
    killed, said = killed_at_the_end({**SCENARIO, "checkpoint": None}, tmp_path / "run"), list[str]()
    with pytest.raises(PsgdsimError, match=r"psgdsim.resume\(.*\) completes its run if that was killed"):
        psgdsim.run(SCENARIO, out=killed, reuse=False)
    psgdsim.resume(killed, announce=said.append)
    assert said[0].endswith("no checkpoint; the run starts from the beginning")
    assert results(killed) == results(tmp_path / "run")


def test_damaged_checkpoints_are_not_overwritten_by_a_new_start(tmp_path: Path) -> None:
    killed = killed_at_the_end(SCENARIO, tmp_path / "run")
    (killed / "checkpoints" / "step-4.safetensors").write_bytes(b"")
    with pytest.raises(PsgdsimError, match="remove the damaged ones to start over"):
        psgdsim.resume(killed)


def test_a_limit_before_the_checkpoint_is_refused(tmp_path: Path) -> None:
    killed = killed_at_the_end(SCENARIO, tmp_path / "run")
    before = listing(killed)
    with pytest.raises(ScenarioError, match="already past its limit at its checkpoint of step 4"):
        psgdsim.resume(killed, overrides="max_steps=3")
    assert listing(killed) == before - {LOCK_FILE}


def test_a_second_resume_does_not_disturb_the_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    killed = killed_at_the_end(SCENARIO, tmp_path / "run")
    monkeypatch.setattr("psgdsim.runs.results.claim.RELEASE_TIMEOUT", 0.0)

    def resume_again(_stage: str) -> None:
        with pytest.raises(PsgdsimError, match="another command is still running in this folder"):
            psgdsim.resume(killed)

    psgdsim.resume(killed, stage=resume_again)
    assert results(killed) == results(tmp_path / "run")


def test_a_requeued_job_resumes_a_folder_whose_results_are_set_aside(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    killed = killed_at_the_end(SCENARIO, tmp_path / "run")
    backup.back_up_results(killed)
    monkeypatch.setenv("SLURM_RESTART_COUNT", "1")
    assert should_resume(killed)


def test_a_sweep_reuses_its_run_that_resume_has_completed(tmp_path: Path) -> None:
    killed = killed_at_the_end(SCENARIO | {"seed": 3}, tmp_path / "run")
    (tmp_path / "sweep").mkdir()
    folder = psgdsim.resume(killed.rename(tmp_path / "sweep" / "seed=3")).folder
    said: list[str] = []
    done = psgdsim.sweep(SCENARIO, {"seed": "3"}, out=tmp_path / "sweep", announce=said.append)
    assert said == ["1 of 1 runs are there already"]
    assert [run.folder for run in done.runs] == [folder]
