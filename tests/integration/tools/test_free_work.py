"""Comparisons and sweeps say when larger batches or codecs take no time."""

from __future__ import annotations

import pytest
from builders.scenarios import sized_scenario

import psgdsim
from psgdsim import scenario
from psgdsim.scenario.experiment import build

JOB = sized_scenario(world_size=2, max_steps=1, compute={"kind": "constant", "time": "20 ms"})
BATCHES = {"batch_size": [8, 512]}
CODECS = {"codec": ["identity", "cast"]}
FREE_SAMPLES = "a worker's 512 samples take the same time as its 8"
FREE_CODECS = "the codecs take no time"


@pytest.mark.parametrize(
    ("grid", "changes", "expected"),
    [
        (BATCHES, {}, [FREE_SAMPLES]),
        (BATCHES, {"compute": JOB["compute"] | {"rows": 8}}, []),
        (BATCHES, {"compute": {"kind": "constant", "time": "0 s"}}, []),
        (CODECS, {}, [FREE_CODECS]),
        (CODECS, {"codec_rate": "2 GB/s"}, []),
    ],
)
def test_work_that_takes_no_time_is_named(grid, changes, expected, tmp_path, caplog):
    swept = psgdsim.sweep(JOB | changes | {"sweep": {"grid": grid}}, out=tmp_path / "sweep", jobs=1)
    assert (FREE_SAMPLES in caplog.text) == (FREE_SAMPLES in expected)
    remarks = " ".join(psgdsim.compare(swept).remarks)
    assert [text for text in (FREE_SAMPLES, FREE_CODECS) if text in remarks] == expected


def test_the_memory_of_a_run_has_no_optimizer_if_the_server_keeps_it():
    job = sized_scenario(strategy="parameter_server", optimizer={"kind": "adam", "learning_rate": 0.1})
    assert build(scenario.read(job)).memory.optimizer == 0
