"""`--executor dask` on a real Dask cluster on loopback."""

from __future__ import annotations

import importlib.util
import json
import subprocess
import sys

import pytest
from harness.isolation import isolated

import psgdsim
from psgdsim.sweeps import load_sweep

pytestmark = [
    pytest.mark.real,
    pytest.mark.skipif(importlib.util.find_spec("distributed") is None, reason="needs the extra dask"),
]

# Runs a command that finds the cluster as users' commands do, and prints the number of tasks that the cluster has done.
CLUSTER = """
import os, subprocess, sys
from distributed import LocalCluster

settings = {"host": "127.0.0.1", "protocol": "tcp", "processes": False, "dashboard_address": "127.0.0.1:0"}
with LocalCluster(n_workers=2, threads_per_worker=1, **settings) as cluster:
    variables = {**os.environ, "DASK_SCHEDULER_ADDRESS": cluster.scheduler_address}
    subprocess.run(sys.argv[1:], env=variables, stdout=sys.stderr, check=True)
    print(sum(worker.state.executed_count for worker in cluster.workers.values()))
"""


def test_each_run_of_a_sweep_is_a_task(tiny, tmp_path):
    (tmp_path / "case.json").write_text(json.dumps(tiny))
    sweep = ["sweep", "case.json", "--set", "max_steps=2,4", "--executor", "dask", "--out", "sweep"]
    command = isolated(sys.executable, "-c", CLUSTER, sys.executable, "-m", "psgdsim", *sweep)
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=250)
    assert (ended.returncode, ended.stdout) == (0, "2\n"), ended.stderr
    runs = [run.summary for run in load_sweep(tmp_path / "sweep").runs]
    assert [(run["status"], run["steps"]) for run in runs] == [("completed", 2), ("completed", 4)]
    assert runs[1]["params_sha256"] == psgdsim.run(tiny, out=tmp_path / "here").summary["params_sha256"]
