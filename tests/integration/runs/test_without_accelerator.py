"""The coordinator of a real run leaves jax's accelerator to the ranks, and its process can use it afterwards."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest
from builders.scenarios import PATIENT

PROGRAM = Path(__file__).parents[2] / "support" / "instruments" / "with_an_accelerator.py"


@pytest.mark.real
def test_only_the_simulation_starts_the_accelerator(tiny, tmp_path, monkeypatch):
    monkeypatch.delenv("JAX_PLATFORMS", raising=False)
    command = [sys.executable, PROGRAM, json.dumps(tiny | PATIENT)]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=200, check=False)
    assert ended.stdout.splitlines() == ["coordinated 6", "the accelerator starts", "simulated True"], ended.stderr
