"""The totals in the summary of a real run cover all its resumes and restarts."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import HEARTBEAT_TIMEOUT, SMALL

import psgdsim
from psgdsim.core import run_checkpoints

pytestmark = pytest.mark.real

SAVED = {**SMALL, "world_size": 2, "max_steps": 8, "evaluate": {"every": None}, "checkpoint": {"every": "4 steps"}}
ELASTIC = {"kind": "all_reduce", "on_peer_loss": "drop"}
FEDERATED = {"strategy": {"kind": "fedavg"}, "batch_size": 256}
RELAYED = {"strategy": {"kind": "parameter_server"}, "topology": {**SMALL["topology"], "multicast": "relay"}}
EMULATED = {"real": {"heartbeat_timeout": HEARTBEAT_TIMEOUT, "emulate": "user"}}
TIMED = {"compute": {"kind": "constant", "time": "50 ms"}}


def counts(summary: dict[str, Any]) -> dict[str, Any]:
    nbytes = {name: value for name, value in summary["bytes"].items() if name != "control_total"}
    membership = [summary.get("membership", {}).get(name) for name in ("steps_committed", "mean_workers")]
    return {**nbytes, "membership": membership, "committed_samples": summary.get("committed_samples")}


@pytest.mark.parametrize("changes", [{"strategy": ELASTIC}, FEDERATED, RELAYED], ids=["elastic", "fedavg", "relay"])
def test_an_extended_run_has_the_totals_of_one_that_was_not(tmp_path: Path, changes: dict[str, Any]) -> None:
    given = {**SAVED, **changes}
    whole = psgdsim.run(given, out=tmp_path / "whole", overrides="max_steps=12").summary
    first = psgdsim.run(given, mode="real", out=tmp_path / "run").summary
    output = tmp_path / "run" / "output" / "rank_0.txt"
    output.parent.mkdir(exist_ok=True)
    output.write_text("printed earlier\n")
    began = time.perf_counter()
    again = psgdsim.resume(tmp_path / "run", overrides="max_steps=12").summary
    assert 0 < again["wall_s"] - first["wall_s"] < time.perf_counter() - began
    assert counts(again) == counts(whole)
    assert again["samples"] == pytest.approx(whole["samples"], rel=0.1 * (changes is FEDERATED))
    assert again["bytes"]["control_total"] > 1.3 * first["bytes"]["control_total"]
    assert again["seconds"]["compute"] > first["seconds"]["compute"]
    assert output.read_text().startswith("printed earlier\n")


def test_a_resumed_server_knows_the_work_that_it_dropped(tmp_path: Path) -> None:
    strategy = {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 3, "stragglers": 0.5, "drop_stragglers": True}
    psgdsim.run({**SAVED, "strategy": strategy}, mode="real", out=tmp_path / "run")
    again = psgdsim.resume(tmp_path / "run", overrides="max_steps=9")
    num_used = again.steps["clients"][again.steps["rank"] == 2].sum()
    assert 0 < num_used < 9 * 2
    assert again.summary["samples"] == num_used * 3 * SMALL["batch_size"]


def test_restarts_outlast_a_resume_and_seconds_add_up_to_the_time(tmp_path: Path) -> None:
    crash = {"kind": "crash", "rank": 1, "at": "320 ms", "restart_after": "5 s"}
    given = {**SAVED, **EMULATED, **TIMED, "strategy": {"kind": "all_reduce"}, "faults": [crash], "max_steps": 12}
    first = psgdsim.run(given, mode="real", out=tmp_path / "run").summary
    again = psgdsim.resume(tmp_path / "run", overrides="max_steps=16").summary
    assert len(first["restarts"]) == 1
    assert again["restarts"] == first["restarts"]
    assert again["samples"] == 16 * 2 * 16
    for summary in (first, again):
        assert sum(summary["seconds"].values()) == pytest.approx(summary["time_s"], rel=0.2)


def test_the_views_of_a_killed_coordinator_count(tmp_path: Path) -> None:
    crash = {"kind": "crash", "rank": 1, "at_step": 3}
    given = {**SAVED, **EMULATED, **TIMED, "strategy": ELASTIC, "faults": [crash], "max_steps": 10**6}
    file, out = tmp_path / "scenario.json", tmp_path / "run"
    file.write_text(json.dumps(given))
    command = [sys.executable, "-m", "psgdsim", "run", str(file), "--mode", "real", "--out", str(out)]
    with subprocess.Popen(command) as process:
        end = time.monotonic() + 120
        while time.monotonic() < end and not (run_checkpoints.saved_steps(out) and _steps_in_status(out) > 8):
            time.sleep(0.05)
        process.kill()
    last = run_checkpoints.saved_steps(out)[-1] + 30
    again = psgdsim.resume(out, overrides=f"max_steps={last}").summary
    assert again["committed_samples"] == 16 * (last + 2)
    assert [view["members"] for view in again["membership"]["views"]] == [[0, 1], [0], [0]]


def _steps_in_status(folder: Path) -> int:
    return int(psgdsim.load_run(folder).summary["steps"])
