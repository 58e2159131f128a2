"""Data `table`: the formats of the field are read, others are named, and headers, dates and marks are understood."""

from __future__ import annotations

import bz2
import gzip
import sys
from datetime import date

import numpy as np
import openpyxl
import pytest

from psgdsim.base.errors import DatasetError
from psgdsim.base.tables import dialect
from psgdsim.data import memory, streams, table


@pytest.fixture
def read(tmp_path):
    def read(content, name="a", **settings):
        if content is not None:
            (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return table(str(tmp_path / name), **{"test_share": 0.0, "in_order": True, **settings}).load(0)

    return read


SAME = [
    "-1 2:1\n+1 1:2.5\n",
    "\ufeff# made today\r\n-1 qid:1 2:1 # first\r\n\r\n1 qid:2 1:1e-3 \r\n",
    "0\t1:1\n1\t0:1\n",
    gzip.compress(b"1 2:1\n2 1:1\n", mtime=0),
    bz2.compress(b"1\n2 2:-1 1:1\n"),
    '[{"a": 0, "b": 1, "y": "n"},\n {"b": 0, "a": 1, "y": "y"}]',
    '{"a": 0, "b": 1, "y": 0}\n{"a": 1, "b": 0, "y": 1}\n',
    '[["a", "b", "y"], [0, 1, 0], [1, 0, 1]]',
    "[[0, 1, 0], [1, 0, 1]]",
    '{"x": [[0, 1], [1, 0]], "y": [[1, 0], [0, 1]]}',
    '{"a": {"0": 0, "1": 1}, "b": {"0": 1, "1": 0}, "y": {"0": 0, "1": 1}}',
    '{"0": {"a": 0, "b": 1, "y": 0}, "1": {"a": 1, "b": 0, "y": 1}}',
    '{"columns": ["a", "b", "y"], "index": [0, 1], "data": [[0, 1, 0], [1, 0, 1]]}',
    '{\n"version": 1, "data": [{"a": 0, "b": 1, "y": 0}, {"a": 1, "b": 0, "y": 1}]}',
    ",0,1,2\n0,0,1,0\n1,1,0,1\n",
    "a,2019,y\n0,1,n\n1,0,y\n",
    "a,b,y\n0,1,+\na,b,y\n1,0,-\n",
]


@pytest.mark.parametrize("content", SAME)
def test_the_same_table_in_many_formats(content, read):
    data = read(content)
    assert (data.train_inputs.tolist(), data.train_targets.tolist()) == ([[-1, 1], [1, -1]], [0, 1])


def test_excel_workbook_loads_and_names_its_extra(read, tmp_path, monkeypatch):
    book = openpyxl.Workbook()
    for row in [
        ["Sales"],
        [],
        ["day", "x", "y"],
        [date(2024, 1, 1), 1.5, "a"],
        [date(2024, 1, 3), 0.5, "b"],
        ["Total"],
    ]:
        book.active.append([None, *row] if row == ["Sales"] else row)
    book.save(tmp_path / "a")
    assert read(None).train_inputs.tolist() == [[-1, 1], [1, -1]]
    monkeypatch.setitem(sys.modules, "python_calamine", None)
    with pytest.raises(DatasetError, match=r' install .*"python-calamine>=[\d.]+" -r '):
        read(None)


@pytest.mark.parametrize("target", [None, "y"])
def test_one_hot_labels(target, read, tmp_path):
    np.savez(tmp_path / "a.npz", y=np.eye(3)[[2, 0, 1]], x=np.eye(3)[:, :2])
    data = read(None, "a.npz", target=target)
    assert (data.input_shape, data.train_targets.tolist()) == ((2,), [2, 0, 1])


@pytest.mark.parametrize(
    ("content", "error"),
    [
        ("% iris\n@RELATION iris\n@attribute x real\n@data\n1,2\n", "an ARFF file"),
        ("<?xml version='1.0'?>\n<a>1 2</a>\n", "an XML document"),
        (b"\x89HDF\r\n", "an HDF5 file"),
        (gzip.compress(b"\x80\x04\x95", mtime=0), "a Python pickle"),
        (b"SQLite format 3\0", "an SQLite database"),
        (b"\xd0\xcf\x11\xe0", "Excel 97"),
        ("version https://git-lfs.github.com/spec/v1\noid sha256:0\n", "Git LFS"),
        ("1,2 1:1\n3 2:1\n", "a:1: expected one label"),
        ("1 1:1\n1 1:1\n2 2:1 3:x\n", "a:3: expected index:value"),
        ("1 1:1\n2 99999999:1\n", "at most 131072 features"),
        ('{"user_data": {"u": {"x": [1], "y": []}}}', "user 'u': expected the equally long lists"),
        ('[{"a": 1},\n{"a"', "a:2:5: expected JSON"),
    ],
)
def test_other_formats_are_named(content, error, read):
    with pytest.raises(DatasetError, match=error):
        read(content)


@pytest.mark.parametrize(
    ("top", "row", "header", "has_header"),
    [
        ("0,1", "0.5,{odd}.0", None, True),
        ("land,2019,2020", "x,{i}.5,{odd}", None, True),
        ("1,2,3,kind", "9,{i},0,k{odd}", None, True),
        ("1,2,3,k0", "9,{i},0,k{odd}", None, False),
        ("p,x,k0", "p,x,k{odd}", None, False),
        ("2024-01-01,a", "2024-01-{odd}1,k{odd}", None, False),
        ("5,7", "{i},{odd}", True, True),
        ("0,1,2", "{i},0,{odd}", False, False),
    ],
)
def test_header_row_is_detected_or_set_explicitly(top, row, header, has_header, read):
    text = "\n".join([top, *(row.format(i=i, odd=i % 2) for i in range(8))])
    assert len(read(text, header=header).train_targets) == 9 - has_header


@pytest.mark.parametrize(
    "dates",
    [
        ("1949-12", "1950-01"),
        ("2024/1/31", "2024/02/01 10:30"),
        ("31.01.2024", "01.02.2024"),
        ("Dec 2023", "January 2024"),
        ('"Jan 31, 2024"', '"Feb 1, 2024"'),
        ("31-Jan-2024", "1 Feb 2024"),
        ("31/01/2024", "01/02/2024"),
        ("2/1/2024 9:00 AM", "2/13/2024"),
        ("2023Q4", "2024-Q1"),
    ],
)
def test_dates_are_numbers(dates, read):
    assert read("when,y\n{},a\n{},b\n".format(*dates)).train_inputs.tolist() == [[-1], [1]]


@pytest.mark.parametrize(("days", "leave_out"), [("54321", []), ("54321", ["day"]), ("31524", [])])
def test_a_series_runs_forward(days, leave_out, read):
    text = "day,y\n" + "".join(f"2024-01-0{day},{day}.5\n" for day in days)
    data = read(text, window=1, leave_out=leave_out, test_share=0.25)
    assert (data.train_targets.tolist(), data.test_targets.tolist()) == ([2.5, 3.5, 4.5], [5.5])
    assert data.input_shape == (1, 2 - len(leave_out))


@pytest.mark.parametrize(
    ("labels", "as_text", "classes"),
    [("- 0 +", [], ["+", "-", "0"]), ("a - b", [], ["a", "b"]), ("NA DE ?", ["y"], ["?", "DE", "NA"])],
)
def test_missing_value_markers_can_be_class_labels(labels, as_text, classes, read):
    data = read("x,y\n" + "".join(f"1,{label}\n" for label in labels.split()), as_text=as_text)
    assert [data.source.classes[each] for each in data.train_targets] == [x for x in labels.split() if x in classes]


@pytest.mark.parametrize("values", [(0.3, 0.1 + 0.2), (0.3, float(np.float32(0.3))), (0.0, 0.1 + 0.2 - 0.3)])
def test_rounding_errors_are_not_scaled_up(values, read):
    data = read("x,y\n" + "".join(f"{x!r},{i}.5\n" for i, x in enumerate([*values, *values, 0.31])), test_share=0.2)
    assert abs(data.test_inputs).max() < 1


def test_a_target_is_scaled_before_it_is_rounded(read):
    assert read("x,y\n1,1700000000.5\n2,1700000001.5\n", scale_target=True).train_targets.tolist() == [-1, 1]


def test_limits_of_memory_are_named(read, monkeypatch):
    monkeypatch.setattr(dialect, "MAX_COLUMNS", 9)
    assert len(read('x,y\n"' + "a, " * 20 + '",1\nb,2\n').train_targets) == 2
    with pytest.raises(DatasetError, match="a:2: expected at most 9 cells in a line"):
        read("x,y\n" + "1," * 20)
    for module in (memory, streams):
        monkeypatch.setattr(module, "address_limit", lambda: 2_500_000_000)
    assert isinstance(streams.some_rows(lambda ids: np.zeros((len(ids), 2**17)), np.arange(100)), streams.StreamedRows)
    with pytest.raises(DatasetError, match=r"limit of 2\.5 GB \(ulimit -v\)"), memory.within_memory("data"):
        raise MemoryError
