"""`mpirun psgdsim run ... --mode real`: each process is a rank."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys

import pytest
from builders.scenarios import PATIENT, small_scenario, star
from harness.isolation import isolated

SCENARIO = small_scenario(
    "under-mpirun", world_size=2, batch_size=1, max_steps=5,
    model={"kind": "quadratic", "dim": 10}, data={"kind": "none"}, optimizer={"kind": "sgd", "learning_rate": 0.001},
    strategy={"kind": "parameter_server"}, topology=star("100 Mbit/s", "1 ms"), **PATIENT,
)  # fmt: skip


@pytest.mark.real
@pytest.mark.skipif(shutil.which("mpirun") is None, reason="needs mpirun (package openmpi-bin)")
def test_every_process_of_mpirun_is_a_rank(tmp_path):
    (tmp_path / "case.yaml").write_text(json.dumps(SCENARIO))
    mpirun = isolated(
        "mpirun", "--allow-run-as-root", "--oversubscribe", "--mca", "oob_tcp_if_include", "lo", "-np", "3"
    )
    program = [sys.executable, "-m", "psgdsim", "run", "case.yaml", "--mode", "real", "--out", "run"]
    ended = subprocess.run([*mpirun, *program], cwd=tmp_path, capture_output=True, text=True, check=False, timeout=200)
    assert ended.returncode == 0, ended.stderr
    summary = json.loads((tmp_path / "run" / "summary.json").read_text())
    assert (summary["status"], summary["steps"], len(summary["machines"])) == ("completed", 5, 3)
