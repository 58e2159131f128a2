"""The command on any system; `.ci/run windows conda` repeats this file with those Pythons."""

from __future__ import annotations

import contextlib
import json
import socket
import subprocess
import sys
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

import psgdsim
from psgdsim.base.system import files, platforms, processes, shell
from psgdsim.cli import main
from psgdsim.errors import PsgdsimError
from psgdsim.real.launchers import launch

WITHOUT_UNIX = """
import importlib, os, pkgutil, select, signal, sys
import asyncio, jax  # they know which system this is
for module, names in {
    signal: "SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGSTOP SIGUSR1 alarm setitimer pthread_sigmask",
    os: "fork killpg memfd_create pidfd_open sched_getaffinity sched_setaffinity O_DIRECTORY pread pwrite",
    select: "poll POLLHUP",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
sys.modules.update(fcntl=None, resource=None, termios=None)
from psgdsim import cli, real
for module in pkgutil.walk_packages(real.__path__, "psgdsim.real."):
    if ".engine" not in module.name:
        importlib.import_module(module.name)
cli.main(sys.argv[1:])
"""

CHECKS_ITS_INPUT = """
import os, stat, sys
if sys.argv[0].endswith("worker.py"):
    open(__file__ + ".seen", "w").write(str(stat.S_ISFIFO(os.fstat(0).st_mode)))
"""


@pytest.fixture(autouse=True)
def _in_a_folder(tiny, tmp_path, monkeypatch):
    folder = tmp_path / "Zoë's runs"
    folder.mkdir()
    monkeypatch.chdir(folder)
    tiny.update(world_size=2, execution="exact")
    Path("tiny.yaml").write_text(json.dumps(tiny))


@contextlib.contextmanager
def started(*arguments):
    """Run the command as a user does in another terminal."""
    environment = processes.child_environment()
    del environment[processes.PARENT_VARIABLE]
    with processes.start_module("psgdsim", *arguments, env=environment, stdout=None) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def open_in_excel(path):
    """Keep a file open; on other systems than Windows, pretend that this keeps it from being renamed or replaced."""
    replace = files.replace

    def as_on_windows(source, target):
        if path in (source, target) and not platforms.IS_WINDOWS:
            raise PermissionError(13, "Sharing violation", str(source))
        replace(source, target)

    with path.open("a"), pytest.MonkeyPatch.context() as patch:
        patch.setattr(files, "replace", as_on_windows)
        yield


def hash_of(run):
    return run.summary["params_sha256"]


def test_a_simulation_needs_nothing_that_only_unix_has():
    subprocess.run([sys.executable, "-c", WITHOUT_UNIX, "run", "tiny.yaml", "--out", "run"], check=True)
    assert psgdsim.load_run("run").summary["status"] == "completed"


@pytest.mark.real
def test_a_sweep_outlasts_a_program_that_has_its_table_open(tiny):
    """Its worker also leaves no pipe on standard input, where it would make imports hang on Windows."""
    Path("checks_its_input.py").write_text(CHECKS_ITS_INPUT)
    tiny["plugins"] = ["checks_its_input"]
    table = Path("sweep/sweep.csv")
    table.parent.mkdir()
    said = []
    with open_in_excel(table):
        done = psgdsim.sweep(tiny, seeds=2, jobs=1, out="sweep", announce=said.append)
    assert list(done.table["status"]) == ["completed"] * 2
    assert sum("is open in another program" in line for line in said) == 1
    assert Path("checks_its_input.py.seen").read_text() == "False"
    [newer] = Path("sweep").glob("sweep.new*.csv")
    text = newer.read_text()
    psgdsim.sweep(tiny, seeds=2, out="sweep")
    assert (table.read_text(), newer.exists()) == (text, False)


@pytest.mark.real
def test_workers_that_are_started_by_hand_train_the_simulated_model(tiny):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    joining = "worker", "--connect", f"127.0.0.1:{port}"
    with started(*joining) as once, started(*joining, "--stay"):
        real = psgdsim.run(tiny | {"real": {"processes": "manual", "port": port}}, mode="real", out="real")
        assert once.wait(60) == 0
    assert hash_of(real) == hash_of(psgdsim.run(tiny, out="sim"))


@pytest.mark.real
def test_a_real_run_is_stopped_from_another_terminal_and_resumed(tiny):
    endless = "--set", "max_steps=1000000", "--set", "checkpoint.every=5 steps"
    with started("run", "tiny.yaml", "--emulate", "user", *endless, "--out", "real") as process:
        while process.poll() is None and _steps_of("real") < 10:
            time.sleep(0.1)
        with pytest.raises(SystemExit, match="0"):
            main(["stop", "real"])
        assert process.wait(60) == 143
    last = {"max_steps": _steps_of("real") + 5}
    assert hash_of(psgdsim.resume("real", overrides=last)) == hash_of(psgdsim.run(tiny | last, out="sim"))


@pytest.mark.real
def test_ranks_start_without_a_fork_server_if_the_system_refuses_its_socket(tiny, monkeypatch):
    monkeypatch.setattr("psgdsim.real.launchers.forks.ForkServerHandle", Mock(side_effect=PermissionError))
    with launch.kept_template():
        assert hash_of(psgdsim.run(tiny, mode="real", out="real")) == hash_of(psgdsim.run(tiny, out="sim"))


def test_resume_names_an_open_file_and_changes_nothing(tiny):
    run = psgdsim.run(tiny | {"checkpoint": {"every": "2 steps"}}, out="run")
    before = sorted(run.folder.iterdir())
    with open_in_excel(Path("run/evals.csv")), pytest.raises(PsgdsimError, match=r"evals.csv: resume cannot"):
        psgdsim.resume("run", overrides="max_steps=6")
    assert sorted(run.folder.iterdir()) == before
    assert psgdsim.resume("run", overrides="max_steps=6").summary["steps"] == 6


def test_ranks_that_are_not_forked_get_time_for_their_imports(monkeypatch):
    monkeypatch.setattr(launch, "IS_LINUX", False)
    monkeypatch.setattr(launch, "num_cores", lambda: 2)
    assert (launch.join_timeout(2), launch.join_timeout(8)) == (60, 240)


def test_wildcards_are_expanded_on_windows(monkeypatch):
    monkeypatch.setattr(platforms, "IS_WINDOWS", True)
    assert shell.expand_wildcards(["check", "t*.yaml", "data.path=*.csv"]) == ["check", "tiny.yaml", "data.path=*.csv"]


@pytest.mark.parametrize("path", [r"C:\Users\a.csv", r"data\train.csv"])
def test_backslashes_in_double_quotes_are_explained(path):
    with pytest.raises(PsgdsimError, match="write a path with /"):
        psgdsim.run("tiny.yaml", overrides=f'data={{kind: table, path: "{path}", target: y}}')


def _steps_of(folder):
    with contextlib.suppress(PsgdsimError):
        return psgdsim.load_run(folder).summary["steps"]
    return 0


@pytest.mark.parametrize(
    "command",
    [
        "doctor",
        "submit tiny.yaml",
        "run tiny.yaml --mode real --hosts hosts.txt",
        "run tiny.yaml --mode real --set real.collectives=gloo",
        "run tiny.yaml --emulate kernel",
        "run script.yaml",
        "sweep tiny.yaml --executor slurm",
        "sweep tiny.yaml --executor dask",
        "calibrate tiny.yaml --hosts hosts.txt",
    ],
)
def test_what_needs_unix_is_refused_on_windows(command, tiny, monkeypatch, capsys):
    monkeypatch.setattr(platforms, "IS_WINDOWS", True)
    monkeypatch.setattr("psgdsim.real.launchers.namespaces.IS_LINUX", False)
    monkeypatch.setattr("psgdsim.real.launchers.launch.IS_LINUX", False)
    Path("hosts.txt").write_text("localhost\n")
    Path("train.py").touch()
    kept = {key: tiny[key] for key in ("name", "world_size", "topology", "compute", "max_steps")}
    Path("script.yaml").write_text(json.dumps(kept | {"script": {"path": "train.py"}}))
    with pytest.raises(SystemExit) as ended:
        main(command.split())
    assert ended.value.code
    assert "WSL2" in capsys.readouterr().err.splitlines()[-1]
