"""Data `table`: files as spreadsheets, pandas and R write them become what a model sees."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pyarrow
import pytest
from pyarrow import parquet

from psgdsim import scenario
from psgdsim.base.errors import DatasetError
from psgdsim.data import table


def read(folder: Path, text: str | bytes, **settings):
    file = folder / "table.csv"
    file.write_bytes(text.encode() if isinstance(text, str) else text)
    return table(str(file), **{"test_share": 0.0, "in_order": True, **settings}).load(0)


CLASSES = [[-1.0, 1.0, 0.0], [1.0, 0.0, 1.0]]


@pytest.mark.parametrize(
    "text",
    [
        "size,colour,ripe\n1,a,no\n3,b,yes\n",
        "\ufeffsize;colour;ripe\r\n1,0;a;no\r\n3,0;b;yes\r\n",
        "sep=|\nsize|colour|ripe\n1|a|no\n3|b|yes\n",
        "My fruit\n\nsize\tcolour\tripe\n1\ta\tno\n3\tb\tyes\n",
        '"size" "colour" "ripe"\n"1" 1 "a" "no"\n"2" 3 "b" "yes"\n',  # R's write.table
        ",size,colour,ripe\n0,1,a,no\n1,3,b,yes\n",  # pandas, with its index
        "1,a,no\n3,b,yes\n",
        "0,1,2\n1,a,no\n3,b,yes\n",  # pandas, without names
        "size,colour,ripe\n($3.50),a #1,no\n\u22121.5,a #2,yes\nTotal,,2\n",
        "size;colour;ripe\n-0,5;a;no\n1\xa0200 €;b;yes\n",
        "#made today\nday,colour,ripe\n2024-01-31,a,no\n# later\n2024-02-01T12:00Z,b,yes\n",
    ],
)
def test_the_same_table_in_many_forms(tmp_path, text):
    data = read(tmp_path, text)
    assert data.train_inputs.tolist() == CLASSES
    assert data.train_targets.tolist() == [0, 1]
    assert (data.train_targets.dtype, data.num_outputs) == (np.int32, 2)


def test_numbers_are_scaled_by_the_rows_to_train_on_and_missing_ones_are_the_mean(tmp_path):
    data = read(tmp_path, "x,y\n1,0.5\n3,1.5\nNA,2.5\n5,3.5\n7,\n", test_share=0.25)
    assert data.train_inputs[:, 0].tolist() == [-1.0, 1.0, 0.0]
    assert data.test_inputs.tolist() == [[3.0]]
    assert (data.train_targets.tolist(), data.train_targets.dtype) == ([0.5, 1.5, 2.5], np.float32)


def test_missing_and_infinite_cells_are_counted_where_the_model_sees_them(tmp_path):
    rows = [
        "a,b,colour,unused,y",
        "1,,red,,0.5",
        "3,NA,,inf,1.5",
        ",2,blue,1,2.5",
        "-inf,4,red,2,3.5",
        ",,,3,inf",
        ",,,4,",
    ]
    data = read(tmp_path, "\n".join(rows), leave_out=["unused"])
    assert data.train_inputs.tolist() == [[-1, 0, 0, 1], [1, 0, 0, 0], [0, -1, 1, 0], [0, 1, 0, 1]]
    assert data.source.guesses[-2:] == [
        "the column's mean for missing numbers (2 in b, 1 in a)",
        "no category for missing words (1 in colour)",
    ]
    assert "'y': expected finite numbers; got 1 infinite" in data.source.refusals[0]
    assert "expected finite numbers; got infinite ones (1 in a)" in data.source.refusals[1]
    assert data.source.dropped == {"no value in the column 'y'": 1, "an infinite value in the column 'y'": 1}


def test_whole_numbers_are_classes_unless_there_are_many(tmp_path):
    few, many = ("x,y\n" + "".join(f"{i},{5 * (i % num)}\n" for i in range(200)) for num in (3, 150))
    assert read(tmp_path, few).num_outputs == 3
    assert read(tmp_path, many).num_outputs == 1
    assert read(tmp_path, many, predict="class").num_outputs == 150
    assert read(tmp_path, few, predict="number").train_targets[:3].tolist() == [0.0, 5.0, 10.0]


@pytest.mark.parametrize(
    ("labels", "settings", "classes"),
    [
        (["10", "2", "2.0"], {"predict": "class"}, [1, 0, 0]),
        (["3.1", "3.10", "3.2"], {"as_text": ["y"]}, [0, 1, 2]),
        ([1, 2**62, 2**62 + 1], {"predict": "class"}, [0, 1, 2]),
    ],
)
def test_only_labels_that_are_the_same_number_are_one_class(labels, settings, classes, tmp_path):
    text = "x,y\n" + "".join(f"1,{label}\n" for label in labels)
    assert read(tmp_path, text, **settings).train_targets.tolist() == classes


def test_columns_are_chosen_by_name(tmp_path):
    data = read(tmp_path, "id,y,x\nu1,a,1\nu2,b,2\n", target="y", leave_out=["id"])
    assert (data.train_inputs.tolist(), data.train_targets.tolist()) == ([[-1.0], [1.0]], [0, 1])


def test_parquet_is_read_too(tmp_path):
    columns = {"size": [1, 3], "colour": ["a", "b"], "ripe": [False, True]}
    parquet.write_table(pyarrow.table(columns), tmp_path / "table.parquet")
    data = table(str(tmp_path / "table.parquet"), test_share=0.0, in_order=True).load(0)
    assert (data.train_inputs.tolist(), data.train_targets.tolist()) == (CLASSES, [0, 1])


@pytest.mark.parametrize(
    ("text", "settings", "error"),
    [
        ("x,price\n1,2\n", {"target": "prise"}, "unknown column 'prise'; did you mean 'price'"),
        ("x,y\n1,2\n3,4,5\n6,7\n", {}, "table.csv:3: expected 2 cells, as other rows have; got 3"),
        ("x,y\n1,a\n2,a\nabout 3,b\n", {}, "x: expected numbers, as in other rows; got 'about 3'"),
        ("x;y\n1,234;a\n2;b\n", {}, "x: expected numbers with one clear decimal mark; got '1,234'"),
        ("x,y\n01/02/2024,a\n", {}, "expected a date as 2024-01-31; got '01/02/2024'"),
        ("x,y\n1,2\n", {"window": 1}, "expected more than 1 rows"),
        (b"PK\x03\x04 and no more", {}, "cannot be read"),
        ("watts\n100,1\n101,25\n", {"window": 1}, "`sep=;` if that is one number"),
        ("x,y\n1,a\n2,-\n", {}, "y: expected two classes or more"),
        ("a.csv\0\0\0x,y\n1,2\n", {}, "if it is an archive"),
        ("x,x\n1,2\n", {}, "two are called 'x'"),
        ("x,y\n", {}, "expected rows below the header"),
        ("just a text\n", {}, "expected rows below the header"),
        ("", {}, "expected a table; the file has no rows"),
        ("y\n1\n2\n", {}, "expected a column besides the target 'y', or a window"),
        ('x,y\n1,a\n2,"b\n3,c\n', {}, "table.csv:3: unexpected end of data"),
        (b"\x1f\x8b\x08", {}, "table.csv: cannot be read: Compressed file ended"),
        ("x,y\n1,a\n", {"predict": "number"}, "expected numbers; got 'a'"),
        ("x,y\n1,\n", {}, "expected rows with a value in the column 'y'"),
        ("who,y\n" + "".join(f"u{i},1\n" for i in range(1001)), {}, "'who' has 1001 different texts"),
        (b"x,y\n\x81,1\n", {}, "table.csv:2:1: expected text in UTF-8"),
    ],
)
def test_invalid_table_raises_dataset_error(tmp_path, text, settings, error):
    with pytest.raises(DatasetError) as raised:
        read(tmp_path, text, **settings)
    assert error in str(raised.value)


def test_arrays_of_numpy_are_columns(tmp_path):
    file = tmp_path / "table.npz"
    np.savez(file, y=[[0], [1]], x=[[1, 7], [3, 9]], colour=["a", "b"])
    data = table(str(file), "y", leave_out=["x.2"], test_share=0.0, in_order=True).load(0)
    assert (data.train_inputs.tolist(), data.train_targets.tolist()) == (CLASSES, [0, 1])
    np.savez(file, x=[1, 2], y=[1])
    with pytest.raises(DatasetError, match="the same number of rows"):
        table(str(file)).load(0)


def test_numeric_columns_can_be_categorical_and_targets_scaled(tmp_path):
    data = read(tmp_path, "zip,y\n10,100.5\n20,300.5\n", as_text=["zip"], scale_target=True)
    assert (data.train_inputs.tolist(), data.train_targets.tolist()) == ([[1, 0], [0, 1]], [-1, 1])


def test_a_window_has_the_past_of_its_own_series(tmp_path):
    text = "meter,y\n" + "".join(f"a,{i}\nb,{10 + i}\n" for i in range(4))
    data = read(tmp_path, text, window=2, group="meter", predict="number", test_share=0.5)
    assert (data.train_targets.tolist(), data.test_targets.tolist()) == ([2, 12], [3, 13])
    np.testing.assert_allclose(5 * data.train_inputs[..., 0] + 7, [[0, 1], [10, 11]], atol=1e-6)
    assert data.train_groups.tolist() == [0, 1]


@pytest.mark.parametrize(
    ("text", "leave_out"),
    [
        ("watts\n0.5\n1.5\n3.5\n", []),
        ("sep=;\nwatts\n0,5\n1,5\n3,5\n", []),
        ("watts;note\n0.5;\n1.5;\n3.5;\n", ["note"]),
    ],
)
def test_a_time_series_may_be_one_column(text, leave_out, tmp_path):
    data = read(tmp_path, text, window=1, leave_out=leave_out)
    assert (data.train_inputs.tolist(), data.train_targets.tolist()) == ([[[-2]], [[-1]]], [1.5, 3.5])


def test_none_is_a_category_in_text_columns_and_missing_elsewhere(tmp_path):
    data = read(tmp_path, "x,day,pain\n1,2024-01-01,None\nNone,None,mild\n3,2024-01-03,severe\n")
    assert (data.train_inputs.tolist(), data.train_targets.tolist()) == ([[-1, -1], [0, 0], [1, 1]], [0, 1, 2])


def test_lines_of_json_with_lists_of_numbers(tmp_path):
    (tmp_path / "a.jsonl").write_text('{"x": [1, 5, 0], "y": "a"}\n{"x": [3, 2, 0], "y": "b"}\n')
    assert table(str(tmp_path / "a.jsonl"), in_order=True).load(0).train_inputs.tolist() == [[-1, 1, 0], [1, -1, 0]]


def test_a_file_of_excel_for_windows_in_the_home_folder(tiny, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("USERPROFILE", str(tmp_path))
    (tmp_path / "a.csv").write_bytes("Güte;m²\r\nmäßig;1,5\r\ngut;2,5\r\n".encode("cp1252"))
    tiny["data"] = {"kind": "table", "path": "~/a.csv", "target": "Güte", "in_order": True, "test_share": 0.0}
    data = scenario.from_dict(tiny).data.build().load(0)
    assert (data.train_inputs.tolist(), data.train_targets.tolist()) == ([[-1], [1]], [1, 0])


def test_unsupported_compression_error_advises_unpacking(tmp_path):
    with pytest.raises(DatasetError, match="it is compressed: unpack it"):
        read(tmp_path, b"\x28\xb5\x2f\xfd")
