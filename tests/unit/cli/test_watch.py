"""`psgdsim status` and `psgdsim stop`, and that only the process of a run gets a signal."""

from __future__ import annotations

import json
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.system import pid
from psgdsim.cli import app

LONG = {"max_steps": 10**8, "world_size": 1, "trace": "off"}


@pytest.fixture
def sleeper() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(["sleep", "60"]) as child:
        yield child
        child.kill()


def named(child: subprocess.Popen[bytes]) -> dict[str, Any]:
    """Return what a run folder would say of a process."""
    known = pid.describe_process()
    assert known is not None
    return {**known, "id": child.pid, "started": pid._start_time(child.pid)}


def test_only_the_process_that_is_meant_gets_a_signal(sleeper: subprocess.Popen[bytes]) -> None:
    meant = named(sleeper)
    pid.request_termination({**meant, "started": meant["started"] - 1})  # one with the same number, before
    with pytest.raises(PsgdsimError, match=r"^it runs on elsewhere: use this command there$"):
        pid.request_termination({**meant, "machine": "elsewhere"})
    with pytest.raises(subprocess.TimeoutExpired):
        sleeper.wait(0.1)
    pid.request_termination(meant)
    assert sleeper.wait(10) == -signal.SIGTERM
    pid.request_termination(meant)  # it has ended: nothing happens


def test_a_run_in_a_thread_of_a_larger_program_names_no_process() -> None:
    with ThreadPoolExecutor(1) as executor:
        assert executor.submit(pid.describe_process).result() is None


def test_a_run_is_watched_and_stopped_from_outside(
    tiny: dict[str, Any], tmp_path: Path, bin_folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = tmp_path / "long"
    (tmp_path / "long.json").write_text(json.dumps({**tiny, **LONG}))
    command = [bin_folder / "psgdsim", "run", str(tmp_path / "long.json"), "--out", str(folder)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as running:
        while running.poll() is None:
            if (folder / "live" / "status.json").exists() and psgdsim.load_run(folder).summary.get("left_s"):
                break
            time.sleep(0.1)
        call("status", str(folder))
        said = capsys.readouterr().out
        call("status", str(tmp_path))
        listed = capsys.readouterr().out
        call("stop", str(folder))
        assert running.wait(60) == 128 + signal.SIGTERM
    assert said.startswith("status          running\nmode            simulation\n")
    assert "last step       100000000\ntime left " in said
    assert listed.startswith("long  running  0 %  ")
    summary = psgdsim.load_run(folder).summary
    assert (summary["status"], summary["error"]["message"]) == ("stopped", "interrupted by SIGTERM")
    for _ in range(2):  # it can be stopped only once
        assert capsys.readouterr().out == f"{folder}: stopped after step {summary['steps']}\n"
        call("stop", str(folder))


def test_a_sweep_is_stopped_from_outside(
    tiny: dict[str, Any], tmp_path: Path, bin_folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "many.json").write_text(json.dumps({**tiny, "world_size": 1, "trace": "off"}))
    flags = ["--set", "max_steps=1,100000000", "--jobs", "1", "--out", str(tmp_path / "sweep")]
    command = [bin_folder / "psgdsim", "sweep", str(tmp_path / "many.json"), *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as running:
        assert running.stdout is not None
        assert running.stdout.readline().startswith("1/2  max_steps=1  completed")
        call("stop", str(tmp_path / "sweep"))
        assert running.wait(60) == 128 + signal.SIGTERM
    assert capsys.readouterr().out == f"{tmp_path / 'sweep'}: ended: 1 of 2 runs; the same command continues it\n"


def call(*arguments: str) -> None:
    with pytest.raises(SystemExit) as ended:
        app.main(arguments)
    assert ended.value.code in (0, None)
