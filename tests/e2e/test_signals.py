"""A first signal loses no results, even if it arrives twice; a second one ends the process, wherever it is stuck."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
import pytest
from builders.scenarios import small_scenario
from harness.marks import needs_linux

import psgdsim

pytestmark = needs_linux("signals, and pthread's mutexes")

HELPERS = """
import ctypes, os, signal, subprocess, threading, time
import psgdsim
from psgdsim.base.system import signals
from psgdsim.cli.app import main

signals.GRACE_SECONDS = 0.1

def block_in_native_code(*_):
    def send_both():
        for pause in (0.1, 1.0):
            time.sleep(pause)
            os.kill(os.getpid(), signal.SIGTERM)

    mutex, libc = ctypes.create_string_buffer(64), ctypes.CDLL(None)
    threading.Thread(target=send_both).start()
    libc.pthread_mutex_lock(mutex)
    libc.pthread_mutex_lock(mutex)

def before(owner, name, action):
    original = getattr(owner, name)
    setattr(owner, name, lambda *arguments, **keywords: (action(), original(*arguments, **keywords))[1])
"""

Execute = Callable[..., "subprocess.CompletedProcess[str]"]


@pytest.fixture
def execute(bin_folder: Path, tmp_path: Path) -> Execute:
    """A function that runs Python code beside `s.yaml`, which has some changed keys."""

    def run(code: str, **changes: Any) -> subprocess.CompletedProcess[str]:
        (tmp_path / "s.yaml").write_text(json.dumps(small_scenario(**changes)))
        command = [bin_folder / "python", "-c", HELPERS + code]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)

    return run


WITH_A_CHILD = """
child = subprocess.Popen(["sleep", "50"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
print(child.pid, flush=True)
with signals.route_interrupts(lambda _: None):
    block_in_native_code()
"""


def test_a_second_signal_ends_native_code_and_all_children(execute: Execute) -> None:
    ended = execute(WITH_A_CHILD)
    assert ended.returncode == 128 + 15
    with suppress(psutil.NoSuchProcess):
        assert psutil.Process(int(ended.stdout)).status() == psutil.STATUS_ZOMBIE


STUCK = {
    "loading": """
signal.signal(signal.SIGTERM, lambda *_: None)  # as a library may do
psgdsim.run("s.yaml", stage=lambda _: before(psgdsim.runs.execute, "compute_identity", block_in_native_code))
""",
    "saving": """
from psgdsim.runs import execute
before(execute, "write_results", block_in_native_code)
main(["run", "s.yaml"])
""",
    "worker": """
import asyncio
from psgdsim.base.system.lifetime import save_on_termination

async def train():
    async with save_on_termination(print):
        block_in_native_code()

asyncio.run(train())
""",
}


@pytest.mark.parametrize("phase", STUCK)
def test_a_second_signal_ends_a_phase_besides_training(execute: Execute, phase: str) -> None:
    ended = execute(STUCK[phase])
    assert ended.returncode == 128 + 15, ended.stderr


LATE_SIGNAL = """
import asyncio
from psgdsim.base.system.lifetime import report_despite_termination, save_on_termination

async def train():
    async with save_on_termination(lambda: {is_saving} and signal.raise_signal(signal.SIGTERM)):
        raise ConnectionError

with report_despite_termination(lambda: {is_reporting}):
    try:
        asyncio.run(train())
    except ConnectionError:
        signal.raise_signal(signal.SIGTERM)
"""


@pytest.mark.parametrize(
    ("is_saving", "is_reporting", "code"), [(True, True, 0), (False, True, 0), (False, False, 128 + 15)]
)
def test_a_rank_that_was_told_to_stop_outlives_a_late_signal(
    execute: Execute, *, is_saving: bool, is_reporting: bool, code: int
) -> None:
    ended = execute(LATE_SIGNAL.format(is_saving=is_saving, is_reporting=is_reporting))
    assert ended.returncode == code, ended.stderr


SLOW_SAVE = """
from psgdsim.runs import execute
from psgdsim.sim.simulation import Simulation

def send_twice():
    signal.raise_signal(signal.SIGINT)
    signal.raise_signal(signal.SIGTERM)

before(execute, "write_results", lambda: time.sleep(0.5))
before({owner}, "{name}", send_twice)
main(["run", "s.yaml", "--out", "run"])
"""


@pytest.mark.parametrize(
    ("owner", "name", "status"),
    [
        ("execute", "_warn_before_training", "stopped"),
        ("Simulation", "_process_events", "stopped"),
        ("execute", "write_results", "completed"),
    ],
)
def test_a_signal_that_arrives_twice_loses_no_results(
    execute: Execute, tmp_path: Path, owner: str, name: str, status: str
) -> None:
    ended = execute(SLOW_SAVE.format(owner=owner, name=name))
    assert psgdsim.load_run(tmp_path / "run").summary["status"] == status
    assert ended.returncode in (-2, 128 + 2), ended.stderr


PASSED_ON = """
with signals.route_interrupts(print):
    with signals.defer_interrupts():
        signal.raise_signal(signal.SIGINT)
        time.sleep(0.5)
        print("saved")
    time.sleep(0.5)
"""


def test_a_deferred_signal_is_not_the_second(execute: Execute) -> None:
    ended = execute(PASSED_ON)
    assert (ended.returncode, ended.stdout.split()) == (0, ["saved", "2"])


WITH_A_FORK = """
with signals.route_interrupts(print):
    if not (pid := os.fork()):
        signal.raise_signal(signal.SIGTERM)
        os._exit(0)
    os.waitpid(pid, 0)
    time.sleep(0.5)
    signal.raise_signal(signal.SIGINT)
    time.sleep(0.5)
"""


def test_a_signal_to_a_fork_is_not_the_second(execute: Execute) -> None:
    ended = execute(WITH_A_FORK)
    assert (ended.returncode, ended.stdout.split()[-1]) == (0, "2")


LOOP = """
def interrupt_when_training(folder):
    while not any(path.stat().st_size for path in Path(folder).glob("**/live/steps.csv")):
        time.sleep(0.05)
    os.killpg(0, signal.{signal})  # as a terminal or a scheduler does

from pathlib import Path
os.setpgrp()
signal.signal(signal.SIGINT, signal.default_int_handler)
threading.Thread(target=interrupt_when_training, args=["out0"], daemon=True).start()
try:
    for out in ("out0", "out1"):
        try:
            psgdsim.{call}
        except Exception:
            pass
        print("the loop goes on", flush=True)
        os._exit(0)
except KeyboardInterrupt as interruption:
    run = getattr(interruption, "run", None)
    print("Ctrl-C", run and (type(run).__name__, run.folder.name))
"""
CALLS = {
    "sim": 'run("s.yaml", out=out)',
    "unchecked": 'run("s.yaml", out=out, check=False)',
    "real": 'run("s.yaml", out=out, mode="real")',
    "sweep": 'sweep("s.yaml", {"seed": [0, 1]}, out=out, jobs=1)',
}
ENDLESS = {"max_steps": 10**7, "world_size": 2}


@pytest.mark.parametrize("case", CALLS)
def test_ctrl_c_ends_a_loop_that_catches_exceptions(execute: Execute, tmp_path: Path, case: str) -> None:
    ended = execute(LOOP.format(signal="SIGINT", call=CALLS[case]), **ENDLESS)
    if case == "sweep":
        assert ended.stdout == "Ctrl-C None\n", ended.stderr
        return
    assert ended.stdout == "Ctrl-C ('RunResult', 'out0')\n", ended.stderr
    summary = psgdsim.load_run(tmp_path / "out0").summary
    assert (summary["status"], summary["error"]["type"]) == ("stopped", "Interrupted")


@pytest.mark.parametrize("case", ["unchecked", "real", "sweep"])
def test_sigterm_ends_even_a_program_that_catches_ctrl_c(execute: Execute, tmp_path: Path, case: str) -> None:
    code = LOOP.format(signal="SIGTERM", call=CALLS[case]).replace("os.killpg(0,", "os.kill(os.getpid(),")
    ended = execute(code, **ENDLESS)
    assert (ended.returncode, ended.stdout) == (128 + 15, ""), ended.stderr
    if case != "sweep":
        assert psgdsim.load_run(tmp_path / "out0").summary["status"] == "stopped"


@pytest.mark.parametrize(("name", "said"), [("SIGINT", "Ctrl-C"), ("SIGTERM", "SIGTERM")])
def test_a_stopped_command_prints_its_summary_and_the_signal(execute: Execute, name: str, said: str) -> None:
    code = f"""
from psgdsim.sim.simulation import Simulation
before(Simulation, "_process_events", lambda: signal.raise_signal(signal.{name}))
main(["run", "s.yaml", "--out", "run", "--json"])
"""
    ended = execute(code)
    assert ended.returncode == 128 + getattr(signal, name)
    assert json.loads(ended.stdout)["status"] == "stopped"
    assert ended.stderr.splitlines()[-2:] == [f"interrupted by {said}", "partial results are in run"]


def test_a_command_in_a_terminal_dies_of_ctrl_c_so_that_a_shell_ends_its_loop(tmp_path: Path) -> None:
    code = """
from psgdsim.sim.simulation import Simulation
os.dup2(os.openpty()[1], 0)
before(Simulation, "_process_events", lambda: signal.raise_signal(signal.SIGINT))
main(["run", "s.yaml", "--out", "run"])
"""
    (tmp_path / "s.yaml").write_text(json.dumps(small_scenario()))
    command = [sys.executable, "-c", HELPERS + code]  # a forked command turns a signal into an exit code
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == -signal.SIGINT
    assert ended.stderr.splitlines()[-2:] == ["interrupted by Ctrl-C", "partial results are in run"]


LATE_SIGNALS = {
    "real": """
from psgdsim.real.coordinator.run import ProcessGroup
before(ProcessGroup, "stop", lambda: signal.raise_signal(signal.SIGINT))
psgdsim.run("s.yaml", out="run", mode="real")
""",
    "step time": """
from psgdsim.errors import Interrupted
from psgdsim.sim.step_time import StepTimer

def interrupt():
    raise Interrupted(signal.SIGINT)

before(StepTimer, "__call__", interrupt)
sized = {"model": {"kind": "sized", "parameters": 1000}, "data": {"kind": "none"}, "max_steps": 2}
psgdsim.run("s.yaml", out="run", overrides=sized | {"strategy": {"kind": "all_reduce", "double_buffer": True}})
""",
}


LATE_SIGNAL_TO_A_SCRIPT = """
from psgdsim.scripts.processes import ScriptProcesses

signal.signal(signal.SIGINT, signal.default_int_handler)
before(ScriptProcesses, "__exit__", lambda: signal.raise_signal(signal.SIGINT))
script = "import torch; w = torch.ones(1, requires_grad=True); w.sum().backward(); torch.optim.SGD([w]).step()"
with open("train.py", "w") as file:
    file.write(script)
scenario = {"world_size": 1, "script": {"path": "train.py"}, "compute": {"kind": "constant", "time": "1 s"}}
psgdsim.run(scenario | {"topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms"}}, out="run")
"""


@pytest.mark.extra
def test_a_signal_while_a_script_ends_is_not_lost(execute: Execute, tmp_path: Path) -> None:
    pytest.importorskip("torch")
    assert "CtrlC: interrupted by Ctrl-C" in execute(LATE_SIGNAL_TO_A_SCRIPT).stderr
    summary = psgdsim.load_run(tmp_path / "run").summary
    assert (summary["status"], summary["steps"]) == ("stopped", 1)


@pytest.mark.parametrize("case", LATE_SIGNALS)
def test_a_signal_after_the_last_step_is_not_lost(execute: Execute, tmp_path: Path, case: str) -> None:
    ended = execute("signal.signal(signal.SIGINT, signal.default_int_handler)" + LATE_SIGNALS[case])
    assert ended.stderr.endswith("KeyboardInterrupt\n")
    assert psgdsim.load_run(tmp_path / "run").summary["status"] == "completed"
