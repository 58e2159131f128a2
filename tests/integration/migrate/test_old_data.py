"""Runs of 0.27 keep the reading of their data, although today's defaults read the same files differently."""

from __future__ import annotations

import pytest
from builders import archives

import psgdsim
from psgdsim.runs.results.trained import rebuild_task


@pytest.mark.parametrize("name", ["table", "series", "pixels", "frame", "dates"])
def test_a_run_has_its_own_test_loss_and_resumes(name, tmp_path, monkeypatch):
    archive = "date_words_of_1ec7c1b" if name == "dates" else "data_runs_of_1ec7c1b"
    monkeypatch.chdir(archives.unpack(archive, tmp_path))
    run = psgdsim.load_run(name)
    loss = rebuild_task(run, {}).evaluate(run.params)["test_loss"]
    assert loss == pytest.approx(run.summary["final"]["test_loss"], rel=1e-5)
    assert psgdsim.resume(name, overrides={"max_steps": 3}).summary["steps"] == 3
