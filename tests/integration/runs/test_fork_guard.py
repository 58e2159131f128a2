"""A simulation in a fork of a process that has simulated, as in a pool, is the same as anywhere else."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

SCRIPT = Path(__file__).parents[2] / "support" / "instruments" / "run_in_a_fork.py"


def test_a_simulation_in_a_fork_is_the_same_as_anywhere_else(tmp_path):
    ended = subprocess.run([sys.executable, SCRIPT, str(tmp_path)], capture_output=True, text=True, check=True)
    early, here, late, failed, refused = json.loads(ended.stdout)
    assert early == here == late
    assert (tmp_path / "0" / "as_written.yaml").read_text() == (tmp_path / "here" / "as_written.yaml").read_text()
    assert here[0] == [1, 2, 3, 4]
    assert failed[1] == "PsgdsimError"
    assert json.loads((tmp_path / "1" / "summary.json").read_text())["error"]["message"] == failed[2]
    assert refused[:2] == [[], "ScenarioError"]
    assert "one step takes 10000 samples" in refused[2]
    assert not (tmp_path / "2").exists()
