"""Tables are read in pieces: what a model sees does not depend on where those end, nor memory on how many there are."""

from __future__ import annotations

import bz2
import errno
import gzip
import json
import tempfile
import tracemalloc

import numpy as np
import pyarrow
import pytest
from pyarrow import parquet

from psgdsim.base.errors import DatasetError
from psgdsim.base.tables import cells, lines
from psgdsim.base.tables.arrow import map_table
from psgdsim.base.tables.reading import read_chunks, read_texts
from psgdsim.data import table


@pytest.fixture(autouse=True)
def _small_pieces(monkeypatch):
    monkeypatch.setattr(cells, "CHUNK_NBYTES", 64)
    monkeypatch.setattr(lines, "_BLOCK_NBYTES", 101)


def write(file, columns):
    rows = pyarrow.table(columns)
    if file.suffix == ".parquet":
        parquet.write_table(rows, file)
    elif file.suffix in (".arrow", ".feather"):
        with (pyarrow.ipc.new_stream if file.suffix == ".arrow" else pyarrow.ipc.new_file)(file, rows.schema) as writer:
            writer.write_table(rows)
    elif file.suffix == ".npz":
        np.savez_compressed(file, **columns)
    else:
        records = rows.to_pylist()
        texts = [",".join(columns), *(",".join(map(str, record.values())) for record in records)]
        content = "\n".join(map(json.dumps, records) if ".jsonl" in file.suffixes else texts).encode()
        file.write_bytes({".gz": gzip.compress, ".bz2": bz2.compress}.get(file.suffix, bytes)(content))
    return file


def load(file, content=None, **settings):
    if content is not None:
        file.write_bytes(content.encode() if isinstance(content, str) else content)
    return table(str(file), **{"test_share": 0.0, "in_order": True, "stream": True, **settings}).load(0)


@pytest.mark.parametrize("stream", [True, False])
@pytest.mark.parametrize("form", ["csv", "csv.gz", "jsonl", "jsonl.bz2", "parquet", "arrow", "feather", "npz"])
def test_rows_in_pieces_are_those_that_numpy_makes_of_the_whole(form, stream, tmp_path):
    size, seconds = np.random.default_rng(0).normal(5, 3, 60), np.arange(60)
    size[::7] = np.nan
    colour, label = np.repeat(["rosé", "blue", "green"], 20), np.repeat([10, 2], 30)
    when = (np.datetime64("2024-01-31T12:00:00") + seconds).astype(str)
    columns = {"size": size, "colour": colour, "when": when, "same": np.full(60, 0.1), "label": label}
    file = write(tmp_path / f"a.{form}", columns)
    assert len(list(read_chunks(file, bool))) > 10
    data = load(file, test_share=0.25, stream=stream)
    size, seconds = (np.nan_to_num((each - np.nanmean(each[:45])) / np.nanstd(each[:45])) for each in (size, seconds))
    expected = np.column_stack([size, colour[:, None] == np.unique(colour), seconds, np.zeros(60)])
    np.testing.assert_allclose(np.concatenate([data.train_inputs[:], data.test_inputs[:]]), expected, atol=1e-6)
    assert [*data.train_targets, *data.test_targets] == list(label == 10)
    assert list(read_texts(file, "colour")) == list(colour)


@pytest.mark.parametrize("form", ["csv", "jsonl", "parquet", "npz"])
def test_memory_does_not_grow_with_the_cells(form, tmp_path, monkeypatch):
    monkeypatch.setattr(cells, "CHUNK_NBYTES", 2**15)
    monkeypatch.setattr(lines, "_BLOCK_NBYTES", 2**15)
    peaks = []
    for num_rows in (10, 500, 1500):  # the first imports what is needed
        columns = {f"x{i}": each for i, each in enumerate(np.random.default_rng(0).random((40, num_rows)))}
        file = write(tmp_path / f"a.{form}", columns)
        tracemalloc.start()
        load(file)
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
    assert peaks[2] - peaks[1] < 1000 * 40 * 2  # a number takes 8 bytes


def test_columns_may_be_empty_for_long(tmp_path):
    data = load(tmp_path / "a.csv", "x,word,pain\n" + "None,,none\n" * 40 + "1,a,mild\n3,b,mild\n")
    assert data.train_inputs[:].tolist() == [[0, 0, 0]] * 40 + [[-1, 1, 0], [1, 0, 1]]
    assert data.train_targets.tolist() == [1] * 40 + [0, 0]
    data = load(tmp_path / "a.csv", target="x")
    assert (data.train_inputs[:].tolist(), data.train_targets.tolist()) == ([[1, 0, 1, 0], [0, 1, 1, 0]], [0, 1])


def test_the_last_lines_may_tell_the_encoding_and_the_decimal_mark(tmp_path):
    text = "x;y\n" + "a;1.000\n" * 40 + "é;2,5\nSource: ours\nTotal;40.002,5\n"
    assert load(tmp_path / "a.csv", text.encode("cp1252")).train_targets.tolist() == [1000] * 40 + [2.5]


def test_json_keys_may_appear_late_and_list_columns_can_be_excluded(tmp_path):
    text = '{"y": 0, "tags": [1]}\n' * 40 + '\n{"x": 1, "y": 1, "tags": [1, 2]}\n{"x": 3, "y": 1}\n'
    data = load(tmp_path / "a.jsonl", text, target="y", leave_out=["tags"])
    assert data.train_inputs[:].tolist() == [[0]] * 40 + [[-1], [1]]


@pytest.mark.parametrize("form", ["jsonl", "parquet"])
def test_lists_may_be_missing_for_long(form, tmp_path):
    columns = {
        "a": [None] * 40 + [[1.0, 3.0], [3.0, 1.0]],
        "b": [None] * 40 + [[[1], [3]], [[3], [1]]],
        "y": [0, 1] * 21,
    }
    data = load(write(tmp_path / f"a.{form}", columns))
    assert data.train_inputs[:].tolist() == [[0] * 4] * 40 + [[-1, 1] * 2, [1, -1] * 2]


@pytest.mark.parametrize("form", ["csv", "jsonl", "parquet", "npz"])
def test_long_ids_stay_apart(form, tmp_path):
    columns = {"who": [7] * 21 + [2**62, 2**62 + 1, 7], "x": [1] * 24, "y": [0, 1] * 12}
    assert load(write(tmp_path / f"a.{form}", columns), group="who").train_groups.tolist() == [0] * 21 + [1, 2, 0]


def test_a_duration_is_a_number(tmp_path):
    file = write(tmp_path / "a.parquet", {"x": np.array([1, 3], "timedelta64[s]"), "y": [0, 1]})
    assert load(file).train_inputs[:].tolist() == [[-1], [1]]


def test_a_folder_of_parquet_files_is_one_mapped_table(tmp_path):
    for i in range(2):
        write(tmp_path / f"{i}.parquet", {"x": np.arange(100) + 100 * i})
    assert map_table(sorted(tmp_path.iterdir()))["x"].to_pylist() == list(range(200))


def test_texts_come_as_they_are_written(tmp_path):
    (tmp_path / "a.csv").write_text('id,text\n1,NA\n2,007\n3,"a\n# b"\n4,' + "long" * 50_000)
    assert list(read_texts(tmp_path / "a.csv", "text")) == ["NA", "007", "a\n# b", "long" * 50_000]


@pytest.mark.parametrize(
    ("name", "good", "bad", "error"),
    [
        ("a.csv", b"1,2\n", b"many,2\n", "a.csv: 1: expected numbers, as in other rows; got 'many'"),
        ("a.csv", b"1,2\n", b"1,2,3\n", "a.csv:101: expected 2 cells"),
        ("a.csv", b"1,2\n", b"1,23\x81\n", "a.csv:101:5: expected text in UTF-8; got the byte 0x81"),
        ("a.jsonl", b'{"x": 1, "y": 2}\n', b'{"x": 1, "', "a.jsonl:101: expected an object of JSON"),
        ("a.jsonl", b'{"x": [1, 2], "y": 2}\n', b'{"x": [1, 2, 3], "y": 2}', "a.jsonl: x: expected lists of 2 numbers"),
        ("a.csv", b"unknown,2\n", b"1,2\n2,3\n", "1: expected numbers, as in other rows; got 'unknown'"),
    ],
)
def test_a_fault_far_down_is_named(name, good, bad, error, tmp_path):
    with pytest.raises(DatasetError, match=error):
        load(tmp_path / name, 100 * good + bad)


def test_a_full_disk_is_named(tmp_path, monkeypatch):
    def full():
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(tempfile, "TemporaryFile", full)
    with pytest.raises(DatasetError, match="No space left on device; set TMPDIR"):
        load(tmp_path / "a.csv", "x,y\n1,2\n")
