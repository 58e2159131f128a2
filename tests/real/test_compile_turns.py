"""The ranks of one machine compile each program once, and never wait for a process that is dead or suspended."""

from __future__ import annotations

import os
import subprocess
import sys
from types import SimpleNamespace

import pytest
from builders.scenarios import PATIENT

import psgdsim
from psgdsim.real.worker import compile_turns

COMPILER = """
import os, pathlib, sys
from psgdsim.real.worker.compile_turns import CompileLocks
CompileLocks(pathlib.Path(sys.argv[1]), os.open(sys.argv[1] + "/lock", os.O_RDWR | os.O_CREAT)).acquire("program")
print(flush=True)
input()
"""


@pytest.mark.real
def test_each_program_of_a_first_run_is_compiled_once(tiny, tmp_path, monkeypatch):
    monkeypatch.setenv("PSGDSIM_CACHE_DIR", str(tmp_path / "cache"))
    monkeypatch.setenv("COMPILATIONS", str(tmp_path / "compilations"))
    psgdsim.run({**tiny, **PATIENT, "plugins": ["rank_plugins.count_compilations"]}, mode="real", out=tmp_path / "run")
    programs = list(tmp_path.glob("cache/*/*-cache"))
    assert len((tmp_path / "compilations").read_text().split()) == len(programs) > 1


@pytest.fixture
def compiler(tmp_path):
    """Another process, in the middle of compiling `program`."""
    command = [sys.executable, "-c", COMPILER, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        yield process
        process.kill()


def pauses_of(keys, folder, monkeypatch, meanwhile=lambda: None):
    """Return how often a rank pauses before it reads each program, on a clock where a pause is half the timeout."""
    pauses = []
    half = compile_turns.TIMEOUT / 2
    clock = SimpleNamespace(perf_counter=lambda: half * len(pauses), sleep=lambda _: pauses.append(meanwhile()))
    monkeypatch.setattr(compile_turns, "time", clock)
    with (folder / "lock").open("r+") as file:
        turns, counts = compile_turns.CompileLocks(folder, file.fileno()), []
        for key in keys:
            before = len(pauses)
            turns.acquire(key)
            counts.append(len(pauses) - before)
    return counts


def test_a_rank_waits_only_for_its_own_program_and_only_one_timeout(compiler, tmp_path, monkeypatch):
    assert pauses_of(["another", "program", "program"], tmp_path, monkeypatch) == [0, 2, 0]


def test_a_killed_compiler_leaves_no_lock(compiler, tmp_path, monkeypatch):
    assert pauses_of(["program"], tmp_path, monkeypatch, lambda: (compiler.kill(), compiler.wait())) == [1]


def test_ranks_of_another_machine_do_not_wait(compiler, tmp_path, monkeypatch):
    monkeypatch.setattr(compile_turns.socket, "gethostname", lambda: f"not {os.uname().nodename}")
    assert pauses_of(["program"], tmp_path, monkeypatch) == [0]
