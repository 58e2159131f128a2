"""Runs on network namespaces, one of which is unplugged for a while."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import SMALL
from clusters import machines

import psgdsim

pytestmark = [pytest.mark.real, pytest.mark.timeout(200)]

PSGDSIM = sys.executable, "-m", "psgdsim"
ENDLESS = {
    **SMALL,
    "world_size": 2,
    "real": {"heartbeat_timeout": "4 s", "host": "10.98.0.1", "port": 5600},
    "max_steps": 10**9,
    "evaluate": {"every": None},
    "strategy": {"kind": "all_reduce", "on_peer_loss": "drop", "round_time": "20 ms"},
}
FEDERATED = {"kind": "fedavg", "client_fraction": 1.0, "quorum": 0.5, "on_peer_loss": "drop"}


def read_until(process: subprocess.Popen[str], pattern: str) -> re.Match[str]:
    said = []
    for line in process.stdout:
        if match := re.search(pattern, line):
            return match
        said.append(line)
    raise AssertionError("".join(said))


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[machines.Machines]:
    if why := machines.missing():
        pytest.skip(why)
    monkeypatch.setenv("PSGDSIM_TOKEN", "the token of this test's run")
    with machines.Machines(tmp_path, 3) as cluster:
        yield cluster


def start(cluster: machines.Machines, scenario: dict[str, Any], *by_hand: int) -> list[subprocess.Popen[str]]:
    """Return the coordinator once it trains, and a rank on each of the machines `by_hand`; without any, use ssh."""
    (cluster.folder / "case.json").write_text(json.dumps(scenario))
    (cluster.folder / "hosts").write_text("node1\nnode2\n")
    flags = ["--set", "real.processes=manual"] if by_hand else ["--hosts", "hosts"]
    run = cluster.start(1, *PSGDSIM, "run", "case.json", "--mode", "real", "--out", "run", *flags)
    joining = *PSGDSIM, "worker", "--connect", "10.98.0.1:5600", "--rank"
    ranks = [cluster.start(machine, *joining, str(rank)) for rank, machine in enumerate(by_hand)]
    read_until(run, r"step \d+/")
    return [run, *ranks]


def stop(cluster: machines.Machines, processes: list[subprocess.Popen[str]]) -> list[dict[str, Any]]:
    processes[0].send_signal(signal.SIGINT)
    for process in processes:
        process.communicate(timeout=60)
    return psgdsim.load_run(cluster.folder / "run").summary["lost_workers"]


@pytest.mark.parametrize("by_hand", [(1, 2), ()], ids=["by hand", "by ssh"])
def test_an_elastic_worker_comes_back(cluster: machines.Machines, by_hand: tuple[int, ...]) -> None:
    processes = start(cluster, ENDLESS, *by_hand)
    with cluster.unplugged(2):
        first = int(read_until(processes[0], r"step (\d+) begins with ranks 0$")[1])
    back = int(read_until(processes[0], r"step (\d+) begins with ranks 0, 1")[1])
    loss = {"ranks": [1], "after_round": first - 1, "missed_rounds": back - first, "is_back": True}
    assert stop(cluster, processes) == [loss]


def test_a_client_reconnects_although_its_program_ends_without_a_server(cluster: machines.Machines) -> None:
    processes = start(cluster, {**ENDLESS, "strategy": FEDERATED}, 1, 2, 1)
    with cluster.unplugged(2):
        read_until(processes[2], "reconnecting")
    read_until(processes[2], "rank 1 of 3")
    (loss,) = stop(cluster, processes)
    assert loss["ranks"] == [1]
    assert loss["missed_rounds"] > 0


def test_a_client_that_loses_only_its_server_comes_back(cluster: machines.Machines) -> None:
    processes = start(cluster, {**ENDLESS, "strategy": FEDERATED}, 1, 2, 3)
    with cluster.parted(2, 3):
        read_until(processes[2], "reconnecting")
    read_until(processes[2], "rank 1 of 3")
    (loss,) = stop(cluster, processes)
    assert loss["ranks"] == [1]
    assert loss["missed_rounds"] > 0
