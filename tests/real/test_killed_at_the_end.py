"""A real run that is killed after the checkpoint of its last step gets its results from `resume`."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import PATIENT, small_scenario, star
from instruments.kill_points import listing

import psgdsim

pytestmark = pytest.mark.real

SCENARIO: dict[str, Any] = small_scenario(
    "killed", world_size=2, batch_size=2, max_steps=4,
    checkpoint={"every": "2 steps", "keep": 1}, model={"kind": "quadratic", "dim": 2}, data={"kind": "none"},
    evaluate={"every": "2 steps"}, optimizer={"kind": "momentum", "learning_rate": 0.05},
    topology=star("1 Gbit/s", "1 us"), **PATIENT,
)  # fmt: skip


@pytest.mark.parametrize(
    ("end", "after_step"),
    [({}, 2), ({"target": {"metric": "train_loss", "value": 1e9}}, 0)],
    ids=["max_steps", "a target at the first checkpoint"],
)
def test_the_steps_after_the_checkpoint_before_are_repeated(
    end: dict[str, Any], after_step: int, tmp_path: Path
) -> None:
    folder, killed = tmp_path / "run", tmp_path / "killed"
    whole = psgdsim.run(
        SCENARIO | end,
        mode="real",
        out=folder,
        stage=lambda stage: stage == "saving" and shutil.copytree(folder, killed),
    )
    psgdsim.resume(killed)
    again = psgdsim.load_run(killed)
    assert again.summary["resumed"] == [{"was": "killed", "after_step": after_step, "lost_steps": 2, "lost_ranks": []}]
    for key in "status", "steps", "samples", "ended_by", "params_sha256", "final":
        assert again.summary[key] == whole.summary[key]
    for column in "rank", "step", "loss", "bytes":
        assert again.steps[column].tolist() == whole.steps[column].tolist()
    assert again.evals["step"].tolist() == whole.evals["step"].tolist()
    assert listing(killed) - {"checkpoints/resumed.json"} == listing(folder)
