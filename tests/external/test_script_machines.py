"""A script's ranks on other machines: by ssh in network namespaces, and in a job of Slurm."""

from __future__ import annotations

import json
import shutil
import sys
import time
from pathlib import Path

import pytest
from builders.scenarios import star
from clusters import machines, slurm_cluster

import psgdsim

pytestmark = [pytest.mark.real, pytest.mark.extra]

PSGDSIM = (sys.executable, "-m", "psgdsim")
ROOT = Path(psgdsim.__file__).parents[1]


@pytest.fixture
def case(tmp_path):
    pytest.importorskip("torch")
    shutil.copy(Path(__file__).parents[1] / "support" / "scripts" / "whereabouts.py", tmp_path)
    topology = star("1 Gbit/s", "1 ms")
    scenario = {"name": "case", "world_size": 2, "script": {"path": "whereabouts.py"}, "topology": topology}
    (tmp_path / "case.yaml").write_text(json.dumps(scenario))
    return tmp_path


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    if why := machines.missing():
        pytest.skip(why)
    with machines.Machines(tmp_path_factory.mktemp("machines"), 2) as cluster:
        yield cluster


def host(name, *, address="node2", environment=(), **keys):
    return {"name": name, "address": address, "environment": {"PYTHONPATH": str(ROOT), **dict(environment)}, **keys}


def run_on(cluster, folder, hosts, *flags):
    """Return the output and the exit code of a run, once no process is left on any machine."""
    (folder / "hosts").write_text(json.dumps({"hosts": hosts}, indent=1))
    command = [*PSGDSIM, "run", "case.yaml", "--mode", "real", "--hosts", "hosts", "--out", "run", *flags]
    process = cluster.start(1, *command, cwd=folder)
    said, _ = process.communicate(timeout=200)
    end = time.monotonic() + 20
    while left := cluster.processes(1) + cluster.processes(2):
        assert time.monotonic() < end, f"these are left over: {left}"
        time.sleep(0.1)
    return said, process.returncode


def whereabouts(folder, rank):
    lines = (folder / "output" / f"rank_{rank}.txt").read_text().splitlines()
    return json.loads(next(line for line in lines if line.startswith("here:")).removeprefix("here:"))


def test_ranks_train_on_their_machines_and_a_crash_leaves_no_process(cluster, case):
    hosts = [host("first", address="10.98.0.1"), host("second", environment={"COLOR": "red"})]
    said, code = run_on(cluster, case, hosts, "--set", "script.args=crash")
    assert code == 1, said
    assert "rank 1: script whereabouts.py" in said
    assert "killed by SIGKILL" in said
    both = {"LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "1", "MASTER_ADDR": "10.98.0.1", "GLOO_SOCKET_IFNAME": "eth0"}
    first, second = (whereabouts(case / "run", rank) for rank in (0, 1))
    assert first.items() >= (both | {"GROUP_RANK": "0", "COLOR": None, "listening": ["10.98.0.1"]}).items()
    assert second.items() >= (both | {"GROUP_RANK": "1", "COLOR": "red", "listening": ["10.98.0.2"]}).items()
    assert psgdsim.load_run(case / "run").summary["steps"] == 2  # the third was not yet reported


def test_each_machine_that_cannot_run_the_script_says_why(cluster, case):
    for name in ("empty", "edited", "old"):
        (case / name).mkdir()
    (case / "edited" / "whereabouts.py").write_text("pass\n")
    (case / "old" / "sitecustomize.py").write_text("import psgdsim._version as v; v.__version__ = '0.0.1'\n")
    hosts = [
        host("closed", port=2222),
        host("empty", workdir=str(case / "empty")),
        host("edited", workdir=str(case / "edited")),
        host("old", environment={"PYTHONPATH": f"{ROOT}:{case / 'old'}"}),
        host("bare", python="/nowhere/python"),
    ]
    said, code = run_on(cluster, case, hosts, "--set", "world_size=5")
    assert code == 1, said
    assert "`ssh -p 2222 node2 true` has to work without a password" in said
    assert f"empty: no whereabouts.py there, seen from {case / 'empty'}" in said
    assert "edited: script whereabouts.py (whereabouts.py) differs" in said
    assert f"old: {sys.executable} there has psgdsim 0.0.1" in said
    assert "bare: no Python at /nowhere/python there" in said


def test_each_node_is_a_step_of_a_slurm_allocation(case):
    if why := slurm_cluster.missing():
        pytest.skip(why)
    with slurm_cluster.start() as slurm:
        run = [*PSGDSIM, "run", "case.yaml", "--mode", "real", "--out", "run"]
        ended = slurm.run("salloc", "--ntasks=2", *run, cwd=case)
    assert ended.returncode == 0, ended.stderr
    found = [whereabouts(case / "run", rank) for rank in (0, 1)]
    assert [(each["LOCAL_RANK"], each["MASTER_ADDR"]) for each in found] == [("0", "127.0.0.1"), ("1", "127.0.0.1")]
    assert len({each["SLURM_STEP_ID"] for each in found} - {None}) == 1
    assert psgdsim.load_run(case / "run").summary["steps"] == 3
