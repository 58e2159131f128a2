"""A run says what it read: files, samples, inputs, target, classes, guesses and warnings."""

from __future__ import annotations

import json

import pytest

from psgdsim import data
from psgdsim.data.report import dataset_warnings, describe_dataset, summary_lines


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_built_in_data_has_no_report_lines_or_warnings():
    dataset = data.text(context=8).load(0)
    assert (summary_lines(dataset), dataset_warnings(dataset), list(describe_dataset(dataset))) == ([], [], ["samples"])


def test_a_folder_with_splits(tmp_path):
    (tmp_path / "train.csv").write_text("x,y\n" + "1,a\n2,b\n" * 6 + "3,NA\n")
    (tmp_path / "test.csv").write_text("x,y\n1,a\n2,c\n")
    (tmp_path / "README.md").write_text("# Data")
    dataset = data.table(".").load(0)
    assert summary_lines(dataset)[:-1] == [
        "data: train: 12 samples from train.csv",
        "data: test: 2 samples from test.csv",
        "data: inputs: 1 from x",
        "data: target: y; 3 classes: a, b, c",
        "data: skipped, not a table: README.md",
        "data: dropped, no value in the column 'y': 1",
    ]
    assert "the target is the column 'y'" in summary_lines(dataset)[-1]
    assert dataset_warnings(dataset) == ["data: 1 of 2 test samples have classes that training lacks: c"]
    assert describe_dataset(dataset)["files"]["test"] == {"count": 1, "names": ["test.csv"]}


def test_an_empty_column_is_reported(tmp_path):
    (tmp_path / "a.csv").write_text("x,z,y\n" + "1,,0\n2,,1\n" * 5)
    assert dataset_warnings(data.table("a.csv").load(0)) == ["data: columns without any value: z"]


def test_the_description_of_many_files_is_short(tmp_path):
    for i in range(300):
        (tmp_path / f"{i}.txt").write_text("some words")
    dataset = data.text(".", context=4).load(0)
    assert describe_dataset(dataset)["files"]["train"]["count"] == 300
    assert len(json.dumps(describe_dataset(dataset))) < 2000
    assert summary_lines(dataset)[0].endswith("and 297 more")
