"""The rows of a real run go to disk once, and a resume loses and doubles none."""

import shutil
from pathlib import Path

import pytest
from patience import PATIENT

import psgdsim
from psgdsim.core import run_checkpoints

pytestmark = pytest.mark.real

SCENARIO = {
    "name": "rows",
    "world_size": 2,
    "batch_size": 8,
    "max_steps": 8,
    "model": {"kind": "quadratic", "dim": 4},
    "data": {"kind": "none"},
    "optimizer": {"kind": "sgd", "learning_rate": 0.01},
    "strategy": {"kind": "all_reduce"},
    "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms"},
    "checkpoint": {"every": "4 steps"},
    **PATIENT,
}


def lines(folder):
    return (folder / "steps.csv").read_text().splitlines()


def test_a_checkpoint_of_format_2_resumes_with_its_rows_and_the_next_has_only_a_link(tmp_path):
    shutil.unpack_archive(Path(__file__).parents[1] / "support" / "real_run_of_0_18_0.tar.xz", tmp_path, filter="data")
    before = lines(tmp_path)
    run = psgdsim.resume(tmp_path, overrides="max_steps=12")
    assert lines(tmp_path)[: len(before)] == before
    assert run.steps["step"].tolist() == [step for step in range(1, 13) for _ in range(2)]
    assert [row["step"] for row in run_checkpoints.load(tmp_path, 12).ranks[1]["log"]["rows"]] == [12]


def test_the_workers_of_a_server_keep_their_rows_up_to_the_checkpoint(tmp_path):
    scenario = SCENARIO | {"world_size": 1, "strategy": {"kind": "parameter_server", "sync": "async"}}
    before = psgdsim.run(scenario, mode="real", out=tmp_path).steps
    (tmp_path / "checkpoints" / "step-8.safetensors").unlink()
    kept = before["time"][(before["rank"] == 0) & (before["time"] <= run_checkpoints.load(tmp_path, 4).time)]
    after = psgdsim.resume(tmp_path, overrides="max_steps=10").steps
    assert len(kept) >= 2
    assert after["time"][(after["rank"] == 0) & (after["incarnation"] != 2)].tolist() == kept.tolist()
    assert after["step"][after["rank"] == 1].tolist() == list(range(1, 11))
