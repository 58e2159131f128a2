"""Every run in every archive opens whole, and opening changes no file."""

from __future__ import annotations

import csv
import json

import numpy as np
import pytest
from builders import archives

import psgdsim
from psgdsim.runs.results.read import TABLES

WITH_RUNS = [name for name in archives.NAMES if name != "elastic_record_of_0_5_0"]
WITHOUT_LINK_SERIES = ["simulations_of_0_10_0"]


def contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def run_folders(folder):
    return sorted(path.parent for path in folder.rglob("steps.csv") if path.with_name("summary.json").exists())


def assert_is_within(stored, opened, path=()):
    """Assert that plain data has all that was stored, and perhaps more keys."""
    if isinstance(stored, dict):
        for key, value in stored.items():
            assert_is_within(value, opened[key], (*path, key))
    elif isinstance(stored, list):
        for index, pair in enumerate(zip(stored, opened, strict=True)):
            assert_is_within(*pair, (*path, index))
    else:
        assert opened == stored, path


def assert_has_tables(run):
    for name in TABLES:
        if (file := run.folder / f"{name}.csv").exists():
            titles, *rows = csv.reader(file.read_text(encoding="utf-8").splitlines())
            assert [len(column) for column in getattr(run, name).values()] == [len(rows)] * len(titles), file


@pytest.mark.parametrize("name", WITH_RUNS)
def test_each_run_opens_whole_and_stays_as_it_is(name, tmp_path):
    before = contents(archives.unpack(name, tmp_path))
    folders = run_folders(tmp_path)
    assert folders
    for folder in folders:
        run = psgdsim.load_run(folder)
        assert_is_within(json.loads((folder / "summary.json").read_bytes()), run.summary)
        assert ("engine" in run.summary) == (run.summary["mode"] == "sim")
        assert_has_tables(run)
        if (folder / "params.npz").exists():
            with np.load(folder / "params.npz") as stored:
                np.testing.assert_equal(run.params, dict(stored))
        assert folder.name in str(run)
    assert contents(tmp_path) == before


@pytest.mark.parametrize("name", [name for name in WITH_RUNS if name not in WITHOUT_LINK_SERIES])
def test_the_runs_are_compared_and_reported(name, tmp_path):
    folders = run_folders(archives.unpack(name, tmp_path / "old"))
    completed = [folder for folder in folders if psgdsim.load_run(folder).summary["status"] == "completed"]
    for folder in completed[:: max(1, len(completed) // 4)]:
        seconds = psgdsim.load_run(folder).summary["time_s"]
        assert psgdsim.compare(folder).rows[0].measures["time [s]"].mean == pytest.approx(seconds)
        assert "</html>" in psgdsim.save_report(folder, out=tmp_path / "report.html").read_text(encoding="utf-8")
