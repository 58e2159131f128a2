"""What a run does when things go wrong around it: divergence, full disks, parts that break their contract."""

from __future__ import annotations

import errno
import json
import math
import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from harness.marks import needs_linux

import psgdsim
from psgdsim.base.errors import ProgramError, PsgdsimError, ScenarioError
from psgdsim.base.parts.registry import RegisteredPart
from psgdsim.cli.app import EXIT_CANNOT_WRITE
from psgdsim.codecs import stateless
from psgdsim.codecs.base import codecs
from psgdsim.core.trace import Outcome, RankLog
from psgdsim.runs import results
from psgdsim.runs.outcome_checks import _early_end_error
from psgdsim.scenario import load
from psgdsim.scenario.experiment import build
from psgdsim.strategies.coded.placement import MAX_BLOCKS

TABLES = {"steps.csv", "evals.csv", "links.csv", "link_series.csv"}
RUN_FILES = {
    "scenario.yaml",
    "as_written.yaml",
    "fingerprint.json",
    "summary.json",
    "trace.json",
    "params.npz",
    "log.txt",
    *TABLES,
}


def test_a_diverged_run_completes_and_its_summary_is_json(tmp_path):
    overrides = ["optimizer.learning_rate=1e38", "max_steps=4"]
    result = psgdsim.run("scenarios/ring_8nodes.yaml", out=tmp_path / "run", overrides=overrides)
    summary = json.loads((result.folder / "summary.json").read_text(encoding="utf-8"))
    assert summary["status"] == "completed"
    assert summary["final"]["train_loss"] is None
    assert math.isnan(result.evals["train_loss"][-1])


def test_the_best_of_several_models_is_not_one_that_diverged(tmp_path):
    rates = "[0.1, 0.2, 0.3, 0.1, 0.1, 0.1, 0.1, 1e38]"
    overrides = [f"strategy.learning_rates={rates}", "max_steps=6"]
    result = psgdsim.run("scenarios/ccdc_8nodes_sweep.yaml", out=tmp_path / "run", overrides=overrides)
    best = min(result.summary["models"][:7], key=lambda model: model["train_loss"])
    assert result.summary["final"]["test_accuracy"] == pytest.approx(best["test_accuracy"])
    assert result.summary["models"][7]["train_loss"] is None


@pytest.mark.parametrize(
    ("overrides", "words"),
    [
        (
            ["strategy={kind: all_reduce, redundancy: 4, assignment: subsets}", "batch_size=1"],
            "70 blocks need at least",
        ),
        (["data.partition={kind: label_shards, shards_per_block: 1000}"], "label_shards|shards"),
        (["strategy={kind: coded_shuffle, code: cdc_all_gather, redundancy: 4}", "batch_size=1"], "70 blocks need"),
    ],
)
def test_impossible_data_partition_is_refused_before_the_run(tmp_path, overrides, words):
    with pytest.raises(ScenarioError, match=words):
        psgdsim.run("scenarios/ring_8nodes.yaml", out=tmp_path / "run", overrides=overrides)
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize("values", [{"time": 99.0}, {"rank": 7}, {"compute_s": 1.0}, {"note": "text"}])
def test_a_program_cannot_overwrite_the_columns_of_a_step(values):
    with pytest.raises(ProgramError):
        RankLog(0, lambda: 0.0).record(values)


def test_too_many_data_blocks_are_refused():
    overrides = ["world_size=100000", "strategy={kind: coded_shuffle, redundancy: 50000}"]
    with pytest.raises(ScenarioError, match=f"more than {MAX_BLOCKS} blocks"):
        psgdsim.run("scenarios/ring_8nodes.yaml", overrides=overrides)


@pytest.mark.parametrize("too_large", ["steps.csv", "trace.json", "summary.json", "params.npz"])
def test_full_disk_fails_the_run_but_keeps_the_other_result_files(too_large, tmp_path, monkeypatch):
    write = results.write_atomically

    def write_if_there_is_room(path, content):
        if path.name == too_large:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        write(path, content)

    monkeypatch.setattr(results, "write_atomically", write_if_there_is_room)
    monkeypatch.setattr("psgdsim.base.io.csv_files.write_atomically", write_if_there_is_room)
    reason = rf"run: cannot write the run's results: No space left on device \(missing: {too_large}\)"
    with pytest.raises(PsgdsimError, match=reason):
        psgdsim.run("scenarios/ring_8nodes.yaml", out=tmp_path / "run", overrides="max_steps=1")
    left = {path.name for path in (tmp_path / "run").iterdir()}
    assert left - {"live"} == {*RUN_FILES, "psgdsim-files.json"} - {too_large}
    assert ("live" in left) == (too_large in ("steps.csv", "summary.json"))  # which has a part of it
    summary = psgdsim.load_run(tmp_path / "run").summary
    assert summary["status"] == "failed"
    if too_large != "summary.json":
        assert summary["missing"] == {too_large: "No space left on device"}


def test_a_strategy_that_ends_early_has_failed(tmp_path):
    experiment = [
        "plugins=[ground_truth.node_laws]",
        "strategy={kind: node_law, law: gather_returns_results_in_order}",
    ]
    result = psgdsim.run("scenarios/ring_8nodes.yaml", out=tmp_path / "run", overrides=[*experiment, "max_steps=2"])
    assert result.summary["steps"] == 2
    experiment = build(load("scenarios/ring_8nodes.yaml", [*experiment, "max_steps=2"]))
    outcome = Outcome(0.0, [], [], [])
    assert "ended after step 0 of 2" in str(_early_end_error(experiment, outcome))


def test_a_codec_that_decodes_to_another_shape_is_an_error(tmp_path, monkeypatch):
    monkeypatch.setitem(codecs._parts, "narrow", RegisteredPart("codec", "narrow", narrow))
    with pytest.raises(PsgdsimError, match="codec 'narrow': it decodes to"):
        psgdsim.run(
            "scenarios/plain_8nodes.yaml", out=tmp_path / "run", overrides=["codec={kind: narrow}", "max_steps=1"]
        )


def narrow():
    """Decode everything to one value."""
    return stateless(lambda update, key: update, lambda payload, like: {"wrong": np.zeros(1, np.float32)})


@needs_linux("/dev/full")
def test_output_to_a_full_disk_is_one_line_and_an_exit_code():
    with Path("/dev/full").open("w") as full:
        command = [sys.executable, "-m", "psgdsim", "list"]
        ended = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert (ended.returncode, ended.stderr) == (EXIT_CANNOT_WRITE, "cannot write: No space left on device\n")
