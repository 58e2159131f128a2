"""Held-out files, folders, arrays and sheets are never trained on: tables, images and text."""

from __future__ import annotations

import gzip
import io
import json
from pathlib import Path

import numpy as np
import openpyxl
import pyarrow
import pytest
from harness.marks import needs_unix
from PIL import Image
from pyarrow import parquet

from psgdsim import data
from psgdsim.base.errors import DatasetError


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def put(name, content):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    content = content.encode() if isinstance(content, str) else content
    Path(name).write_bytes(gzip.compress(content) if name.endswith(".gz") else content)


def png(shade):
    file = io.BytesIO()
    Image.new("L", (2, 2), shade).save(file, "png")
    return file.getvalue()


def put_parquet(name, **columns):
    put(name, b"")
    parquet.write_table(pyarrow.table(columns), name)


LAYOUTS = [
    ("train.E test.E", "01", "1"),
    ("data/train-00000-of-00002.E data/train-00001-of-00002.E data/test-00000-of-00001.E", "012", "2"),
    ("Training/a.E Validation/a.E", "01", "1"),
    ("w.train.E w.test.E w.valid.E", "01", "1"),
    ("train.E.gz dev.E.gz all.E", "01", "1"),
    ("latest.E contest.E test.E", "012", "2"),
    ("speed_test_train.E speed_test_test.E", "01", "1"),
    ("train/test_1.E train/deep/b.E test/train_1.E", "012", "2"),
]


@pytest.mark.parametrize(("names", "used", "tested"), LAYOUTS)
@pytest.mark.parametrize("form", ["csv", "jsonl", "txt"])
def test_splits_by_name(form, names, used, tested):
    for i, name in enumerate(names.replace("E", form).split()):
        forms = {"csv": f"x,y\n1,{i}\n2,{i}\n", "jsonl": f'{{"x": 1, "y": {i}}}\n' * 2, "txt": str(i) * 9}
        put(f"set/{name}", forms[form])
    dataset = (data.text("set", context=2) if form == "txt" else data.table("set", predict="number")).load(0)
    train, test = (
        {chr(each) if form == "txt" else str(int(each)) for each in targets.ravel()} - {"\n"}
        for targets in (dataset.train_targets, dataset.test_targets)
    )
    assert (train, test) == (set(used) - set(tested), set(tested))


@pytest.mark.parametrize("hidden", ["x,y\n1,-1\n", "x,y\n1,\n", "x,z\n1,2\n"])
def test_a_test_split_without_labels_gives_way_to_validation(hidden):
    for name, text in {"train": "x,y\n1,0\n2,1\n", "val": "y,x\n1,2\n", "test": hidden}.items():
        put(f"{name}.csv", text)
    dataset = data.table(".").load(0)
    assert (dataset.test_inputs.tolist(), dataset.test_targets.tolist(), dataset.num_outputs) == ([[1]], [1], 2)
    assert dataset.source.skipped == {"no labels": ["test.csv"]}
    with pytest.raises(DatasetError, match=r"test_path: test\.csv: expected labels"):
        data.table("train.csv", test_path="test.csv").load(0)


def test_test_path_is_never_trained_on():
    put("a.csv", "x,y\n1,-1\n2,1\n")
    put("b.csv", "x,y\n1,-1\n")
    for path in ("a.csv", "."):
        dataset = data.table(path, test_path="b.csv").load(0)
        assert (dataset.train_targets.tolist(), dataset.test_targets.tolist()) == ([0, 1], [0])
    with pytest.raises(DatasetError, match="expected other files"):
        data.table("a.csv", test_path="./a.csv").load(0)
    dataset = data.text("a.csv", context=1, test_path="b.csv", column="y").load(0)
    assert (dataset.train_inputs.size, dataset.test_inputs.tolist()) == (3, [[ord("-")]])


def test_libsvm_files_share_their_features():
    put("a9a", "+1 1:1 3:1\n-1 2:1\n")
    put("a9a.t", "-1 0:1\n")
    dataset = data.table(".").load(0)
    assert (dataset.train_inputs.shape, dataset.test_inputs.tolist()) == ((2, 4), [[1, -1, -1, -1]])
    assert data.table("a9a").load(0).test_inputs.tolist() == [[1, -1, -1, -1]]


def test_beside_a_table_a_text_file_is_a_note_unless_it_is_libsvm():
    put("train.csv", "x,label\n1,a\n2,b\n")
    put("test.csv", "x,label\n1,a\n")
    put("remarks.txt", "Collected in May.\n")
    put("more.txt", "+1 1:1 3:1\n-1 2:1\n")
    skipped = data.table(".", target="label").load(0).source.skipped
    assert skipped == {"in no split": ["more.txt"], "not a table": ["remarks.txt"]}


def test_leaf_has_its_users_as_groups():
    for split, num in {"train": 2, "test": 1}.items():
        users = {user: {"x": [[i, 0.5]] * num, "y": [float(i)] * num} for i, user in enumerate("ab")}
        put(f"{split}/all_data_{split}_9.json", json.dumps({"users": list(users), "user_data": users}))
    dataset = data.table(".").load(0)
    assert (dataset.train_groups.tolist(), dataset.test_inputs.tolist()) == ([0, 0, 1, 1], [[-1, 0], [1, 0]])


def test_splits_are_read_from_npz_array_names_and_excel_sheet_names():
    np.savez("a.npz", X_train=[[1], [3]], y_train=np.eye(2), X_test=[[5]], y_test=[[0, 1]])
    book = openpyxl.Workbook()
    for name, rows in {"Test": [[5, 1]], "Train": [[1, 0], [3, 1]]}.items():
        sheet = book.create_sheet(name)
        for row in [["x", "y"], *rows]:
            sheet.append(row)
    book.save("a.xlsx")
    for name in ("a.npz", "a.xlsx"):
        dataset = data.table(name).load(0)
        assert (dataset.train_targets.tolist(), dataset.test_inputs.tolist()) == ([0, 1], [[3]])
    np.savez("b.npz", test_score=[1, 3], age=[1, 2], y=[0, 1])
    assert data.table("b.npz", test_share=0).load(0).train_inputs.shape == (2, 2)


@pytest.mark.parametrize("layout", ["data/{}-00000-of-00001.parquet", "{}/0.parquet"])
@pytest.mark.parametrize(("labels", "shade"), [([0, 1], 2), ([-1, -1], 3), ([None, None], 3)])
def test_images_in_parquet(layout, labels, shade):
    for i, (split, each) in enumerate({"train": [0, 1], "test": labels, "validation": [1, 0]}.items(), start=1):
        put_parquet(layout.format(split), image=[{"bytes": png(i), "path": None}] * 2, label=each)
    dataset = data.images(".").load(0)
    found = [np.unique(np.rint(255 * each)).tolist() for each in (dataset.train_inputs, dataset.test_inputs)]
    assert (found, dataset.num_outputs) == ([[1], [shade]], 2)


@pytest.mark.parametrize(
    ("folders", "settings"),
    [
        ("train/a/images train/b/images val/b test/images", {}),
        ("a/train b/train b/test", {}),
        ("train/a train/b dev/b", {}),
        ("one/a one/b two/b", {"path": "one", "test_path": "two"}),
    ],
)
def test_images_in_folders(folders, settings):
    for folder in folders.split():
        put(f"{folder}/1.png", png(0))
    dataset = data.images(**{"path": ".", **settings}).load(0)
    assert (dataset.train_targets.tolist(), dataset.test_targets.tolist(), dataset.num_outputs) == ([0, 1], [1], 2)


def test_split_folders_are_not_mistaken_for_classes():
    for folder in ("train", "test"):
        put(f"{folder}/cat.1.png", png(0))
    with pytest.raises(DatasetError, match="expected a folder for each class inside test, train"):
        data.images(".").load(0)


@needs_unix("symbolic links")
def test_links_are_followed_once():
    put("texts/a.txt", "aaaa")
    put("texts/cover.png", png(0))
    put("disk/b.txt", "bbbb")
    for name, target in {"texts/books": "disk", "disk/loop": "texts", "texts/gone": "none"}.items():
        Path(name).symlink_to(Path(target).absolute())
    dataset = data.text("texts", context=8, test_share=0).load(0)
    assert dataset.train_inputs.astype(np.uint8).tobytes() == b"aaaa\nbbb"
    assert dataset.source.skipped == {"cannot be read": ["texts/gone"], "not a text": ["texts/cover.png"]}
