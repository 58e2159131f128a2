"""The rows of a real run go to disk once, and a resume loses and doubles none."""

import json
import shutil
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pytest
from builders.scenarios import PATIENT, small_scenario, star

import psgdsim
from psgdsim.core import run_checkpoints
from psgdsim.real import last_steps
from psgdsim.runs.restarts import last_checkpoint

pytestmark = pytest.mark.real

SCENARIO = small_scenario(
    "rows", world_size=2, batch_size=8, max_steps=8,
    model={"kind": "quadratic", "dim": 4}, data={"kind": "none"}, optimizer={"kind": "sgd", "learning_rate": 0.01},
    topology=star("1 Gbit/s", "1 ms"), checkpoint={"every": "4 steps"}, **PATIENT,
)  # fmt: skip


def test_a_checkpoint_of_format_2_resumes_with_its_rows_and_the_next_has_only_a_link(tmp_path):
    shutil.unpack_archive(
        Path(__file__).parents[1] / "support" / "earlier_releases" / "real_run_of_0_18_0.tar.xz",
        tmp_path,
        filter="data",
    )
    before = psgdsim.load_run(tmp_path).steps
    summary = psgdsim.load_run(tmp_path).summary | {"machines": [f"10.0.0.{n} (node{n}, process 7)" for n in (1, 2)]}
    (tmp_path / "summary.json").write_text(json.dumps(summary))
    run = psgdsim.resume(tmp_path, overrides="max_steps=12")
    assert any("was on 2 machines, and continues on this one" in line for line in run.summary["remarks"])
    np.testing.assert_equal({name: column[: len(before[name])] for name, column in run.steps.items()}, before)
    assert run.steps["step"].tolist() == [step for step in range(1, 13) for _ in range(2)]
    assert [row["step"] for row in run_checkpoints.load(tmp_path, 12).ranks[1]["log"]["rows"]] == [12]


def test_the_workers_of_a_server_keep_their_rows_up_to_the_checkpoint(tmp_path):
    scenario = SCENARIO | {"world_size": 1, "strategy": {"kind": "parameter_server", "sync": "async"}}
    before = psgdsim.run(scenario, mode="real", out=tmp_path).steps
    (tmp_path / "checkpoints" / "step-8.safetensors").unlink()
    kept = before["time"][(before["rank"] == 0) & (before["version"] <= 4)]
    after = psgdsim.resume(tmp_path, overrides="max_steps=10").steps
    assert len(kept) == 4
    assert after["time"][(after["rank"] == 0) & (after["incarnation"] != 2)].tolist() == kept.tolist()
    assert after["step"][after["rank"] == 1].tolist() == list(range(1, 11))


def test_a_kill_of_the_coordinator_leaves_a_row_for_each_update_and_evaluation(tmp_path):
    """The server saves steps after the last checkpoint, and has by then forgotten its oldest evaluations."""
    changes = {
        "world_size": 1,
        "strategy": {"kind": "parameter_server", "sync": "async"},
        "max_steps": 10**6,
        "checkpoint": {"every": "100 steps"},
        "evaluate": {"every": "1 step"},
        "target": {"metric": "train_loss", "value": -1.0},
    }
    file, folder = tmp_path / "rows.yaml", tmp_path / "run"
    file.write_text(json.dumps(SCENARIO | changes))
    with subprocess.Popen([sys.executable, "-m", "psgdsim", "run", file, "--mode=real", "--out", folder]) as process:
        try:
            while process.poll() is None and max(run_checkpoints.saved_steps(folder), default=0) < 400:
                time.sleep(0.05)
            time.sleep(0.1)
        finally:
            process.kill()
    state, _ = last_steps.merge_into_checkpoint(folder, last_checkpoint(folder))
    run = psgdsim.resume(folder, overrides={"max_steps": state.step + 5})
    steps = list(range(1, state.step + 6))
    assert run.evals["step"][run.evals["step"] > 0].tolist() == steps
    assert run.steps["step"][run.steps["rank"] == 1].tolist() == steps
    versions = run.steps["version"][run.steps["rank"] == 0].tolist()
    assert len(set(versions)) == len(versions)
    assert set(steps[:-1]) - set(versions) <= {state.step}  # the worker may not have got that reply
