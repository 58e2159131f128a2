from __future__ import annotations

import csv
import math
from pathlib import Path

import numpy as np
import pytest

from psgdsim.base.io.csv_files import dicts_to_csv, read_table, rows_to_csv, write_table


def _through_a_file(folder: Path, text: str) -> dict[str, np.ndarray]:
    (folder / "t.csv").write_bytes(text.encode("utf-8"))
    return read_table(folder / "t.csv")


def test_a_table_is_read_back_with_its_types(tmp_path: Path) -> None:
    rows = [{"rank": 0, "loss": 0.1, "time": 1e-17}, {"rank": 1, "loss": None, "time": 2.0, "extra": 5}]
    table = _through_a_file(tmp_path, dicts_to_csv(("rank", "time", "loss"), rows))
    assert list(table) == ["rank", "time", "loss", "extra"]
    assert table["rank"].dtype.kind == "i"
    np.testing.assert_array_equal(table["rank"], [0, 1])
    np.testing.assert_array_equal(table["time"], [1e-17, 2.0])
    np.testing.assert_array_equal(table["loss"], [0.1, np.nan])
    np.testing.assert_array_equal(table["extra"], [np.nan, 5.0])


def test_an_empty_file_is_no_table(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=r"expected a table with a header; the file is empty"):
        _through_a_file(tmp_path, "")


def test_a_table_without_rows_keeps_its_columns(tmp_path: Path) -> None:
    table = _through_a_file(tmp_path, dicts_to_csv(("rank", "step"), []))
    assert list(table) == ["rank", "step"]
    assert all(len(column) == 0 for column in table.values())


def test_floats_survive_the_table_to_the_last_bit(tmp_path: Path) -> None:
    values = [0.1 + 0.2, 1 / 3, 5e-324, 1.7976931348623157e308]
    table = _through_a_file(tmp_path, dicts_to_csv(("x",), [{"x": value} for value in values]))
    assert table["x"].tolist() == values


def test_a_column_that_is_no_number_is_text(tmp_path: Path) -> None:
    table = _through_a_file(tmp_path, rows_to_csv(("name", "n"), [("a, b", 1), ("c", None), ("3", 2)]))
    assert table["name"].tolist() == ["a, b", "c", "3"]
    np.testing.assert_array_equal(table["n"], [1, np.nan, 2])


@pytest.mark.parametrize("text", ["=1+1", "+a", "-", "@x, y", "\t=1", "'=1", "=a'", "'@x'", "''=a'", "-1-1", "'tis"])
def test_no_text_is_a_formula_and_all_come_back(text: str, tmp_path: Path) -> None:
    written = rows_to_csv((text, "n"), [(text, -1.5e-7), ("a", "-3")])
    cells = list(csv.reader(written.splitlines()))
    assert not any(row[0].startswith(tuple("=+-@\t")) for row in cells)
    assert [row[1] for row in cells] == ["n", "-1.5e-07", "-3"]
    assert _through_a_file(tmp_path, written)[text].tolist() == [text, "a"]


def test_files_without_guards_are_read_as_they_are(tmp_path: Path) -> None:
    assert _through_a_file(tmp_path, "name\n=a\n'@b'\n")["name"].tolist() == ["=a", "'@b'"]


@pytest.mark.parametrize("cell", [None, 1.5e-7, 2**70, math.nan, -math.inf, True, "null", "],[", np.float32(0.5)])
def test_a_table_is_written_as_the_csv_module_reads_it(cell, tmp_path):
    write_table(tmp_path / "table.csv", ["a", "b", "c"], [{"a": cell, "b": 1}, {"a": cell, "c": -2.5}])
    with (tmp_path / "table.csv").open(newline="", encoding="utf-8") as file:
        header, first, second = csv.reader(file)
    assert (header, first[1:], second[1:]) == (["a", "b", "c"], ["1", ""], ["", "-2.5"])
    assert first[0].replace("e-7", "e-07") == ("" if cell is None else str(cell))
