"""`psgdsim run --distributed`: two processes simulate what one does."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys

import numpy as np
import pytest

import psgdsim

pytestmark = pytest.mark.real


def run_in_two(scenario, folder):
    """Return the exit code of each process, and all that they have said."""
    (folder / "case.json").write_text(json.dumps(scenario))
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    group = {"WORLD_SIZE": "2", "LOCAL_WORLD_SIZE": "2", "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(port)}
    command = [sys.executable, "-m", "psgdsim", "run", "case.json", "--distributed", "--out", "two"]
    with (folder / "said").open("a") as said:
        environments = [{**os.environ, **group, "RANK": rank, "LOCAL_RANK": rank} for rank in "01"]
        started = [subprocess.Popen(command, cwd=folder, env=each, stdout=said, stderr=said) for each in environments]
    try:
        return [each.wait(250) for each in started], (folder / "said").read_text()
    finally:
        for each in started:
            each.kill()
            each.wait()


@pytest.mark.parametrize(
    "changes",
    [
        {"strategy": {"kind": "local_sgd", "period": 3}},
        {
            "strategy": {"kind": "parameter_server"},
            "codec": {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.25}},
        },
    ],
)
def test_two_processes_have_the_clock_and_the_model_of_one(changes, tiny, tmp_path):
    scenario = {**tiny, "world_size": 4, "max_steps": 7, "evaluate": {"every": "2 steps"}, **changes}
    codes, said = run_in_two({**scenario, "execution": "batched"}, tmp_path)
    assert codes == [0, 0], said
    one, two = psgdsim.run(scenario, out=tmp_path / "one"), psgdsim.load_run(tmp_path / "two")
    assert (two.summary["engine"], two.summary["bytes"]) == ("vectorized", one.summary["bytes"])
    assert two.summary["time_s"] == pytest.approx(one.summary["time_s"], rel=1e-9)
    for name, leaf in one.params.items():
        np.testing.assert_allclose(two.params[name], leaf, atol=1e-5)


def test_workers_that_differ_are_refused_once(tiny, tmp_path):
    codes, said = run_in_two({**tiny, "world_size": 4, "strategy": {"kind": "d_psgd"}}, tmp_path)
    assert codes == [2, 0], said
    assert said.count("--distributed: expected workers that all do the same") == 1
    assert not (tmp_path / "two").exists()
