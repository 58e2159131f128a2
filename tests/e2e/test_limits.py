"""Input beyond a limit, a failed allocation and a second signal each end a command at once, under a cap on memory."""

from __future__ import annotations

import json
import shlex
import subprocess
import textwrap
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from builders.scenarios import small_scenario
from harness.marks import needs_linux

pytestmark = needs_linux("a limit on the address space, and signals")

CAPPED = """
import resource, sys, psutil, psgdsim
from psgdsim.cli.app import main
from psgdsim.errors import PsgdsimError

cap = psutil.Process().memory_info().vms + 3 * 10**9
resource.setrlimit(resource.RLIMIT_AS, (cap, cap))
try:
{code}
except PsgdsimError as error:
    print(error, file=sys.stderr)
    sys.exit(error.exit_code)
"""
KEYS = "seed", "world_size", "batch_size", "max_steps", "strategy.accumulation", "optimizer.clip_norm"
GRID = dict.fromkeys(KEYS, "1..30")
TOO_MANY_RUNS = "expected at most 100,000 runs"

Capped = Callable[..., "subprocess.CompletedProcess[str]"]


@pytest.fixture
def capped(bin_folder: Path, tmp_path: Path) -> Capped:
    """A function that runs a command, or else Python code, beside `s.yaml`, which has some changed keys."""

    def run(code: str, **changes: object) -> subprocess.CompletedProcess[str]:
        (tmp_path / "s.yaml").write_text(json.dumps(small_scenario() | changes))
        if code.startswith("psgdsim "):
            code = f"main({shlex.split(code)[1:]})"
        command = [bin_folder / "python", "-c", CAPPED.format(code=textwrap.indent(code, "    "))]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)

    return run


def assert_error(ended: subprocess.CompletedProcess[str], text: str, exit_code: int = 2) -> None:
    assert "Traceback" not in ended.stderr
    assert text in " ".join(ended.stderr.split())
    assert ended.returncode == exit_code


@pytest.mark.parametrize("command", ["check", "sweep", "plan"])
@pytest.mark.parametrize(
    "sweep",
    [
        {"grid": GRID},
        {"grid": {"seed": ",".join(["1..99999"] * 10_000)}},
        {"grid": {f"key{i}": "1..99999" for i in range(1000)}},
        {"grid": {"seed": "1..1000"}, "settings": [{"max_steps": steps} for steps in range(1, 200)]},
    ],
    ids=["grid", "ranges", "axes", "settings"],
)
def test_a_section_with_too_many_runs(capped: Capped, command: str, sweep: dict[str, object]) -> None:
    assert_error(capped(f"psgdsim {command} s.yaml", sweep=sweep), TOO_MANY_RUNS)


@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("psgdsim sweep s.yaml --set seed=1..1000000000000", "got 1,000,000,000,000"),
        ("psgdsim sweep s.yaml --set max_steps=1..1000 --seeds 1000", "1,000 of settings, 1,000 of seeds"),
        ("psgdsim plan s.yaml --seeds 1000000000", TOO_MANY_RUNS),
        ("psgdsim plan s.yaml --over world_size=1,2..5000", "expected at most 200 values"),
        (f"psgdsim.sweep('s.yaml', {GRID})", "got 729,000,000"),
        ("psgdsim.sweep('s.yaml', {'seed': range(10**30)})", "got about 10^30"),
        ("import itertools; psgdsim.sweep('s.yaml', {'seed': itertools.count()})", "expected at most 100,000 values"),
        ("psgdsim.run({'sweep': {'grid': {'seed': range(10**12)}}})", "expected a range of at most 100,000"),
        ("psgdsim estimate 7B --period 1000000000", "expected at most 100,000"),
        ("psgdsim estimate 7B --gpus 1000000000", "expected at most 100,000"),
        ("psgdsim codecs bench --dim 100000000000", "--dim: expected at most"),
        ("psgdsim check s.yaml --set world_size=1000000000", "expected at most 100000"),
        ("psgdsim check s.yaml --set real.port=1..1000000000", "expected a port or a range"),
    ],
)
def test_an_argument_that_expands_too_far(capped: Capped, code: str, text: str) -> None:
    assert_error(capped(code), text)


@pytest.mark.parametrize(
    ("lines", "text"),
    [
        ("".join(f"rack{i}-[1-99999]\n" for i in range(2000)), "its ranges add up to 199998000"),
        ("".join(f"rack{i}-[1-99999] user=me\n" for i in range(2000)), "its ranges add up to 199998000"),
        ("node[1-99999]-[1-99999]-[1-99999]", "expected at most 100000 hosts"),
        ("node[1-1000000000000]", "expected rising ranges of at most 100000 hosts"),
        ("n" * 100_000 + "[1-99999]", "expected names of at most 300 characters"),
    ],
    ids=["lines", "users", "nested", "range", "name"],
)
def test_a_hosts_file_that_expands_too_far(capped: Capped, tmp_path: Path, lines: str, text: str) -> None:
    (tmp_path / "hosts").write_text(lines)
    assert_error(capped("psgdsim run s.yaml --mode real --hosts hosts"), text)


@pytest.mark.parametrize(
    ("first", "text"), [("[0, 0, 0]", "at most 100000 values"), ("x" * 10_000, "characters")], ids=["values", "text"]
)
def test_aliases_that_expand_too_far(capped: Capped, tmp_path: Path, first: str, text: str) -> None:
    levels = "".join(f"a{i + 1}: &a{i + 1} [{', '.join([f'*a{i}'] * 10)}]\n" for i in range(9))
    (tmp_path / "aliases.yaml").write_text(f"a0: &a0 {first}\n{levels}")
    assert_error(capped("psgdsim check aliases.yaml"), f"{text}; anchors and aliases expand to more")


MANY = {"world_size": 1000, "batch_size": 1, "model": {"kind": "mlp", "hidden": [4096, 4096]}}  # 68 GB of models


def test_workers_beyond_the_limit_on_memory_are_refused(capped: Capped, tmp_path: Path) -> None:
    ended = capped("psgdsim run s.yaml --out run", **MANY, strategy={"kind": "local_sgd"})
    assert_error(ended, "would hold at least 137 GB, which does not fit into this")
    assert not (tmp_path / "run").exists()


UNFORESEEN = """
from psgdsim.sim import run
run.check_engine_memory = lambda *_: None
psgdsim.run("s.yaml")
"""


@pytest.mark.parametrize("kind", ["local_sgd", "asgd"])
def test_an_allocation_that_fails_ends_the_run(capped: Capped, kind: str) -> None:
    assert_error(capped(UNFORESEEN, **MANY, strategy={"kind": kind}), "the run has run out of memory", exit_code=1)


STUCK = """
import ctypes, os, signal, subprocess, threading, time
from psgdsim.base.system import signals

def send_both():
    for signum in (signal.SIGINT, signal.SIGTERM):
        time.sleep(0.1)
        os.kill(os.getpid(), signum)

signals.GRACE_SECONDS = 0.1
child = subprocess.Popen(["sleep", "50"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
print(child.pid, flush=True)
mutex, libc = ctypes.create_string_buffer(64), ctypes.CDLL(None)
with signals.route_interrupts(lambda _: None):
    threading.Thread(target=send_both).start()
    libc.pthread_mutex_lock(mutex)
    libc.pthread_mutex_lock(mutex)
"""


def test_a_second_signal_ends_native_code_and_all_children(capped: Capped) -> None:
    ended = capped(STUCK)
    assert ended.returncode == 128 + 15
    with suppress(psutil.NoSuchProcess):
        assert psutil.Process(int(ended.stdout)).status() == psutil.STATUS_ZOMBIE


WITH_A_FORK = """
import os, signal, time
from psgdsim.base.system import signals

signals.GRACE_SECONDS = 0.01
with signals.route_interrupts(print):
    if not (pid := os.fork()):
        signal.raise_signal(signal.SIGTERM)
        os._exit(0)
    os.waitpid(pid, 0)
    signal.raise_signal(signal.SIGINT)
    time.sleep(0.3)
"""


def test_a_signal_to_a_fork_is_not_the_second(capped: Capped) -> None:
    ended = capped(WITH_A_FORK)
    assert (ended.returncode, ended.stdout.split()[-1]) == (0, "2")
