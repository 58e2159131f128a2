"""`psgdsim worker --stay`: one run after the other, until a signal."""

from __future__ import annotations

import re
import signal
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import PATIENT

import psgdsim

pytestmark = pytest.mark.real


def test_a_staying_worker_takes_part_in_run_after_run(tiny: dict[str, Any], tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    tiny |= {"world_size": 1, "real": {"processes": "manual", "port": port, "join_timeout": "60 s", **PATIENT["real"]}}
    command = [sys.executable, "-m", "psgdsim", "worker", "--connect", f"127.0.0.1:{port}", "--stay"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as worker:
        try:
            assert worker.stdout is not None
            said = []
            waiting = f"cannot connect to 127.0.0.1:{port}: nothing is listening there; trying until something is\n"
            assert worker.stdout.readline() == waiting
            for name, steps in (("first", 3), ("second", 2)):
                run = psgdsim.run({**tiny, "name": name, "max_steps": steps}, mode="real", out=tmp_path / name)
                assert run.summary["steps"] == steps
                while not said or not said[-1].startswith("the run has ended"):
                    said.append(worker.stdout.readline())
                said.append("")
        finally:
            worker.send_signal(signal.SIGTERM)
    assert worker.returncode == 128 + signal.SIGTERM
    assert "".join(said).replace(waiting, "") == "".join(
        f"rank 0 of 1 in run '{name}' of 127.0.0.1:{port}\nthe run has ended, after step {steps} here\n"
        for name, steps in (("first", 3), ("second", 2))
    )
    processes = subprocess.run(["ps", "-eo", "args"], capture_output=True, text=True, check=True).stdout
    assert not re.search(rf"worker.daemon .* {port}$", processes, re.MULTILINE)
