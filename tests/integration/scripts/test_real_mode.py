"""Real mode with a script: what is refused, where the ranks go, and gloo's bytes against the kernel's count."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from builders.scenarios import star
from harness.marks import needs_unix

import psgdsim
from psgdsim import scenario
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.real.launchers.slurm import BatchJob
from psgdsim.real.launchers.survey import MachineSurvey
from psgdsim.runs.script_runs.allocation import rank_hosts
from psgdsim.runs.script_runs.machines import network_variables
from psgdsim.scenario.reading import script_files
from psgdsim.scripts import record

SCRIPT = Path(__file__).parents[2] / "support" / "scripts" / "socket_bytes.py"
CASE = {
    "name": "case",
    "world_size": 3,
    "script": {"path": str(SCRIPT)},
    "topology": star("1 Gbit/s", "1 ms"),
}

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("real.processes=manual", "real.processes: .* use hosts="),
        ("real.emulate=user", "real.emulate: .*real.emulate=kernel"),
        ("real.port=55555", "real.port: .* its own ports"),
        ("real.restarts=1", "real.restarts: .* not started again"),
        ("real.record=order", "real.record: .* script.record"),
        ("faults=[{kind: slow, rank: 0, at: 1 s, factor: 2}]", 'faults: .* mode="sim"'),
    ],
)
@needs_unix("scripts")
def test_unsupported_script_settings_are_refused_before_creating_a_folder(change, message, tmp_path, monkeypatch):
    monkeypatch.setattr(script_files, "check", lambda _: None)  # it asks for PyTorch
    with pytest.raises(ScenarioError, match=message):
        psgdsim.run(CASE, mode="real", overrides=[change], out=tmp_path / "run")
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize("rank", [0, 1])
def test_each_process_of_a_launcher_refuses_a_script(rank, tmp_path, bin_folder):
    (tmp_path / "case.yaml").write_text(json.dumps(CASE))
    variables = {**os.environ, "RANK": str(rank), "WORLD_SIZE": "3", "MASTER_ADDR": "127.0.0.1"}
    command = [bin_folder / "psgdsim", "run", "case.yaml", "--mode", "real"]
    ended = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
    assert "run it once, without torchrun" in ended.stderr
    assert not (tmp_path / "runs").exists()


@needs_unix("scripts")
def test_a_submitted_script_runs_psgdsim_once(tmp_path):
    (tmp_path / "case.yaml").write_text(json.dumps(CASE))
    text = BatchJob(scenario.load(tmp_path / "case.yaml"), tmp_path / "run").script()
    assert "#SBATCH --ntasks=3" in text
    assert text.splitlines()[-1].startswith(f"exec {sys.executable} -m psgdsim run ")


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({"SLURM_TASKS_PER_NODE": "1,3"}, ["n1", "n2", "n2"]),
        ({"SLURM_TASKS_PER_NODE": "1(x2)"}, ["n1", "n1", "n2"]),
        ({"SLURM_STEP_ID": "0"}, None),
        ({"SLURM_JOB_NODELIST": "n1", "SLURMD_NODENAME": "n1"}, None),
        ({"SLURM_JOB_NODELIST": ""}, None),
    ],
)
def test_ranks_take_the_tasks_of_an_allocation(variables, expected):
    places = rank_hosts({"SLURM_JOB_NODELIST": "n[1-2]", **variables}, 3)
    assert (places and [host.name for host in places]) == expected


SURVEYS = {
    "here": MachineSurvey(interfaces={"10.0.0.1": "eth0", "10.1.0.1": "ib0"}),
    "there": MachineSurvey(interfaces={"10.1.0.2": "ib0", "10.0.0.2": "eno1"}, called="10.0.0.2", caller="10.0.0.1"),
}


@pytest.mark.parametrize(
    ("network", "address", "interfaces"), [("", "10.0.0.1", ["eth0", "eno1"]), ("ib0", "10.1.0.1", ["ib0", "ib0"])]
)
def test_ranks_use_the_network_of_ssh_unless_one_is_named(network, address, interfaces):
    found = network_variables(SURVEYS, network)
    assert list(found.values()) == [{"MASTER_ADDR": address, "GLOO_SOCKET_IFNAME": each} for each in interfaces]


def test_an_unknown_interface_is_refused():
    with pytest.raises(PsgdsimError, match=r"real.host: expected an interface of here \(eth0, ib0\)"):
        network_variables(SURVEYS, "ib1")


@pytest.mark.parametrize(
    ("op", "size", "nbytes", "latencies"),
    [
        ("all_reduce", 3, 600, 8),
        ("all_reduce", 20, 600, 76),  # in whole parts
        ("all_reduce", 3, 0, 0),
        ("all_gather", 5, 600, 8),
        ("all_to_all", 20, 600, 2),
        ("reduce", 3, 4, 3),
        ("broadcast", 5, 4, 3),
        ("barrier", 5, 0, 6),
    ],
)
def test_each_message_of_gloo_waits_for_a_notification(op, size, nbytes, latencies, tmp_path):
    call = record.Call(op, 0, nbytes, 4, 0, parts=(4,) * size * (op == "all_to_all"))
    same = {
        "groups": [record.RecordedGroup("all", tuple(range(size)))],
        "lines": [record.SourceLine(op, "train.py:1", "")],
        "patterns": [(call, record.Wait(1))],
        "steps": [record.RecordedStep(0, 0.0, [])],
    }
    ranks = [record.RankRecord(rank, **same) for rank in range(size)]
    record.write(
        record.ScriptRecord(world_size=size, has_values=True, torch="", ranks=ranks, copies=[*range(size)]), tmp_path
    )
    changes = {"world_size": size, "script": {"record": str(tmp_path), "backend": "gloo"}}
    run = psgdsim.run(CASE | changes, overrides=["topology.bandwidth=null", "network.tcp=none"], out=tmp_path / "run")
    assert run.steps["time"].max() == pytest.approx(latencies * 1e-3)


@on_linux
@pytest.mark.real
@pytest.mark.extra
def test_simulated_bytes_are_those_of_gloo_at_the_socket(tmp_path):
    pytest.importorskip("torch")
    script = {"path": str(SCRIPT), "args": [str(tmp_path)], "backend": "gloo"}
    steps = psgdsim.run(CASE | {"script": script, "trace": "steps"}, out=tmp_path / "run").steps
    for rank in range(3):
        counted = json.loads((tmp_path / f"{rank}.json").read_text())
        simulated = dict(zip(counted, np.diff(steps["bytes"][steps["rank"] == rank], prepend=0), strict=True))
        assert len(counted) == 11
        assert simulated == pytest.approx(counted, rel=1e-3, abs=100)  # the headers differ
