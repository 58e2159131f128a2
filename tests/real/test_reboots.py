"""Runs by ssh whose machines reboot. A stand-in for ssh plays the machines, which are all this one."""

from __future__ import annotations

import os
import re
import signal
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import HEARTBEAT_TIMEOUT, SMALL
from harness.stopped_runs import even_if_stopped

import psgdsim
from psgdsim.real.coordinator import rendezvous
from psgdsim.real.launchers import reboots

pytestmark = pytest.mark.real

SSH = """#!/bin/sh
case "$*" in *"-p 2223"*) name=second;; *) name=first;; esac
if [ -e "{folder}/$name is down" ]; then
    echo "ssh: connect to host $name port 22: Connection refused" | tee -a "{folder}/refused" >&2
    exit 255
fi
for command; do :; done
exec sh -c "$command"
"""
HOSTS = "[{name: first, address: 127.0.0.1, port: 2222}, {name: second, address: 127.0.0.1, port: 2223}]"
ELASTIC = {"kind": "all_reduce", "on_peer_loss": "drop", "round_time": "20 ms"}
RIGID = {"kind": "all_reduce", "round_time": "20 ms"}
WAITING = "connect to host second port 22: Connection refused; waiting up to"


class Machines:
    """Two machines with one rank each, and a run that reacts to its own messages."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.said: list[str] = []
        self.reactions: dict[str, Callable[[], object]] = {}

    def run(self, strategy: dict[str, Any], *down: str, join_timeout: str = "60 s") -> psgdsim.RunResult:
        """Run until a reaction stops it; the machines `down` fail after a few steps."""
        pending = list(down)

        def progress(_time: float, step: int, *_: Any) -> None:
            if step > 5 and pending and "machines" in (status := psgdsim.load_run(self.folder / "run").summary):
                places = [place for place in status["machines"] if re.search("|".join(pending), place)]
                if len(places) < len(pending):  # the status may be older than the rank's arrival
                    return
                while pending:
                    (self.folder / f"{pending.pop()} is down").touch()
                for place in places:
                    os.kill(int(re.findall(r"process (\d+)", place)[0]), signal.SIGKILL)

        real = {"heartbeat_timeout": HEARTBEAT_TIMEOUT, "restarts": 3, "join_timeout": join_timeout}
        changes = {"world_size": 2, "max_steps": 3000, "evaluate": {"every": None}, "checkpoint": {"every": "5 steps"}}
        given = {**SMALL, **changes, "strategy": strategy, "real": real}
        options = {"out": self.folder / "run", "hosts": self.folder / "hosts.yaml", "check": False}
        return even_if_stopped(
            psgdsim.run, given, mode="real", progress=progress, announce=self._hear, stage=self._hear, **options
        )

    def _hear(self, line: str) -> None:
        self.said.append(line)
        if self.reactions and (first := next(iter(self.reactions))) in line:
            self.reactions.pop(first)()

    def boot(self, name: str, after: float = 0.5) -> None:
        threading.Timer(after, (self.folder / f"{name} is down").unlink).start()

    def count(self, text: str) -> int:
        return sum(text in line for line in self.said)


def stop() -> None:
    signal.raise_signal(signal.SIGINT)


@pytest.fixture
def machines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machines:
    (tmp_path / "ssh").write_text(SSH.format(folder=tmp_path))
    (tmp_path / "ssh").chmod(0o755)
    (tmp_path / "hosts.yaml").write_text(HOSTS)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(reboots, "RETRY_INTERVALS", [0.05])
    monkeypatch.setattr(rendezvous, "LAST_CALL_TIMEOUT", 0.0)
    return Machines(tmp_path)


@pytest.mark.parametrize(("strategy", "back"), [(ELASTIC, "begins with ranks 0, 1"), (RIGID, "training")])
def test_a_reboot_costs_one_restart(machines: Machines, strategy: dict[str, Any], back: str) -> None:
    machines.reactions = {WAITING: lambda: machines.boot("second"), "the machine is back": list, back: stop}
    assert machines.run(strategy, "second").summary["status"] == "stopped"
    assert len((machines.folder / "refused").read_text().splitlines()) > 3
    assert (machines.count("Connection refused"), machines.count("restarts left")) == (1, 1)


def test_an_elastic_run_restarts_without_a_machine_that_is_not_back_yet(machines: Machines) -> None:
    machines.reactions = {
        "the run restarts": lambda: machines.boot("first"),
        "the run starts without rank 1": list,
        "training": lambda: machines.boot("second", after=0.0),
        "begins with ranks 0, 1": stop,
    }
    assert machines.run(ELASTIC, "first", "second").summary["status"] == "stopped"
    restart = next(i for i, line in enumerate(machines.said) if "the run restarts" in line)
    assert not any("restarts left" in line for line in machines.said[restart + 1 :])


@pytest.mark.parametrize("strategy", [ELASTIC, RIGID])
def test_a_signal_ends_the_wait(machines: Machines, strategy: dict[str, Any]) -> None:
    machines.reactions = {WAITING: stop}
    assert machines.run(strategy, "second", join_timeout="1 h").summary["status"] == "stopped"


def test_a_machine_that_stays_down_takes_no_further_restart(machines: Machines) -> None:
    machines.reactions = {"is not back after 10 s (real.join_timeout)": lambda: threading.Timer(1.0, stop).start()}
    assert machines.run(ELASTIC, "second", join_timeout="10 s").summary["status"] == "stopped"
    assert machines.count("restarts left") == 1


def test_a_run_that_needs_that_machine_fails_after_one_wait(machines: Machines) -> None:
    run = machines.run(RIGID, "second", join_timeout="10 s")
    assert "10 s (real.join_timeout)" in run.summary["error"]["message"]
    assert machines.count("restarts left") == 1


def test_a_machine_that_was_never_reached_is_tried_once(machines: Machines) -> None:
    (machines.folder / "second is down").touch()
    assert "has to work without a password" in machines.run(RIGID).summary["error"]["message"]
    assert len((machines.folder / "refused").read_text().splitlines()) == 1
