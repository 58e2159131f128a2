"""`srun`, `psgdsim submit` and `--executor slurm` on a real Slurm cluster of one node."""

from __future__ import annotations

import json
import sys

import pytest
from builders.scenarios import PATIENT
from clusters import slurm_cluster

import psgdsim
from psgdsim.sweeps import load_sweep

pytestmark = pytest.mark.real

PSGDSIM = (sys.executable, "-m", "psgdsim")


@pytest.fixture(scope="module")
def cluster():
    if why := slurm_cluster.missing():
        pytest.skip(why)
    with slurm_cluster.start() as cluster:
        yield cluster


@pytest.fixture
def case(tiny, tmp_path):
    (tmp_path / "case.json").write_text(json.dumps({**tiny, **PATIENT, "world_size": 2}))
    return tmp_path / "case.json"


def assert_equals_the_simulation(folder, case):
    found = psgdsim.load_run(folder).summary
    simulated = psgdsim.run(case, out=case.with_name("twin"), overrides=["execution=exact"]).summary
    assert (found["mode"], found["status"], len(found["machines"])) == ("real", "completed", 2)
    assert (found["params_sha256"], found["bytes"]["total"]) == (
        simulated["params_sha256"],
        simulated["bytes"]["total"],
    )


def test_a_submitted_job_trains_the_model_of_a_simulation(cluster, case, tmp_path):
    ended = cluster.run(*PSGDSIM, "submit", case, "--time", "0:05:00", "--out", "my run", cwd=tmp_path)
    assert ended.returncode == 0, ended.stderr
    job = ended.stdout.strip()
    cluster.wait_until("", "squeue", "--noheader", "--jobs", job)
    state = cluster.run("scontrol", "show", "job", job).stdout.split()
    assert {"JobState=COMPLETED", "NumTasks=2", "TimeLimit=00:05:00"} <= {*state}, (tmp_path / "my run.log").read_text()
    assert_equals_the_simulation(tmp_path / "my run", case)


def test_a_job_that_slurm_refuses_leaves_no_files(cluster, case, tmp_path):
    ended = cluster.run(*PSGDSIM, "submit", case, "--partition", "other", "--out", "run", cwd=tmp_path)
    assert ended.returncode == 1
    assert "invalid partition specified: other" in ended.stderr
    assert list(tmp_path.iterdir()) == [case]


def test_every_task_of_srun_is_a_rank(cluster, case, tmp_path):
    ended = cluster.run("srun", "--ntasks=2", *PSGDSIM, "run", case, "--mode", "real", "--out", "run", cwd=tmp_path)
    assert ended.returncode == 0, ended.stderr
    assert_equals_the_simulation(tmp_path / "run", case)


def test_the_workers_of_a_sweep_are_jobs(cluster, case, tmp_path):
    flags = ["--set", "max_steps=2,3", "--executor", "slurm", "--jobs", "1", "--out", "sweep"]
    ended = cluster.run(*PSGDSIM, "sweep", case, *flags, cwd=tmp_path)
    assert ended.returncode == 0, ended.stderr
    assert load_sweep(tmp_path / "sweep").table["steps"].tolist() == [2, 3]
    assert cluster.run("squeue", "--noheader", "--states=all", "--name=psgdsim", "--format=%j").stdout == "psgdsim\n"
