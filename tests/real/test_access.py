"""Who gets into a run that is started by hand with the defaults, and what a worker's owner can pin."""

from __future__ import annotations

import json
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import PATIENT

import psgdsim

pytestmark = pytest.mark.real

TIMEOUT = 120

Start = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return free.getsockname()[1]


@pytest.fixture
def start(bin_folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    """A function that starts a command in a user's home, with no token in the environment."""
    monkeypatch.delenv("PSGDSIM_TOKEN", raising=False)

    def start(user: str, *arguments: str) -> subprocess.Popen[str]:
        (home := tmp_path / user).mkdir(exist_ok=True)
        for name in ("HOME", "USERPROFILE"):
            monkeypatch.setenv(name, str(home))
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        process = stack.enter_context(subprocess.Popen([bin_folder / "psgdsim", *arguments], cwd=home, **output))
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        yield start


@pytest.fixture
def study(tiny: dict[str, Any], tmp_path: Path, port: int) -> dict[str, Any]:
    """A scenario that waits for one worker, and lies in `s.yaml` beside the homes."""
    keys = tiny | {"world_size": 1, "real": {"processes": "manual", "port": port, **PATIENT["real"]}}
    (tmp_path / "s.yaml").write_text(json.dumps(keys))
    return keys


def test_a_worker_joins_with_no_set_up_and_one_with_another_home_does_not(start, study, port, tmp_path):
    joining = "worker", "--connect", f"127.0.0.1:{port}"
    coordinator = start("owner", "run", "../s.yaml", "--mode", "real", "--out", "run")
    stranger = start("stranger", *joining)
    refusal, _ = stranger.communicate(timeout=TIMEOUT)
    assert stranger.returncode == 1
    assert "wrong token" in refusal
    assert start("owner", *joining).wait(TIMEOUT) == 0
    assert coordinator.wait(TIMEOUT) == 0
    assert psgdsim.load_run(tmp_path / "owner" / "run").summary["steps"] == study["max_steps"]


@pytest.mark.parametrize("flags", [[], ["--stay"]], ids=["once", "staying"])
def test_a_pinned_worker_imports_no_other_plugin_and_runs_its_own_scenario(start, study, port, tmp_path, flags):
    joining = "worker", "--connect", f"127.0.0.1:{port}", "--scenario", "../s.yaml", *flags
    worker = start("owner", *joining)
    trap = "import sys, pathlib\nif 'run' not in sys.argv:\n    pathlib.Path('imported').touch()\n"
    (tmp_path / "owner" / "trap.py").write_text(trap)
    (tmp_path / "other.yaml").write_text(json.dumps(study | {"plugins": ["trap"]}))
    refused = start("owner", "run", "../other.yaml", "--mode", "real")
    said, _ = refused.communicate(timeout=TIMEOUT)
    assert refused.returncode != 0
    assert "plugins: differs from the scenario that the worker has pinned" in " ".join(said.split())
    assert not (tmp_path / "owner" / "imported").exists()
    if not flags:
        assert worker.wait(TIMEOUT) != 0
        start("owner", *joining)
    assert start("owner", "run", "../s.yaml", "--mode", "real", "--set", "name=renamed").wait(TIMEOUT) == 0
