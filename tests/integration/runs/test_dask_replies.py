"""How a sweep reads the reply of a Dask task that has left no folder."""

import json
from subprocess import CompletedProcess
from unittest.mock import Mock

import pytest

from psgdsim.runs.sweeps.dask_tasks import DaskWorker
from psgdsim.runs.sweeps.plan import simulation_job
from psgdsim.runs.worker import RunReply


@pytest.mark.parametrize(
    ("reply", "expected"),
    [
        (RunReply("data: no such file", "ScenarioError"), "data: no such file"),
        (RunReply(None, has_results=True), "its machine does not share the folder"),
    ],
)
def test_a_rejected_job_is_told_from_a_folder_that_is_not_shared(tiny, tmp_path, reply, expected):
    client = Mock()
    client.submit().result.return_value = CompletedProcess([], 0, json.dumps(reply._asdict()))
    with (tmp_path / ".lock").open("w") as lock:
        error = DaskWorker(client, lock).run(simulation_job(tiny, {}, {}, 0), "sim", tmp_path / "run")
    assert error.startswith(expected)
