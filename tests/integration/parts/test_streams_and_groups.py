"""Streamed data trains as loaded data does, and partitions deal out texts and numbers."""

from __future__ import annotations

import io
import sys

import numpy as np
import pyarrow
import pytest
from PIL import Image

import psgdsim
from psgdsim import data, models
from psgdsim.base.errors import DatasetError, ScenarioError
from psgdsim.core import evaluation
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build


@pytest.mark.parametrize("execution", ["exact", "batched"])
def test_streaming_does_not_change_a_run(execution, tiny, tmp_path):
    np.save(tmp_path / "images.npy", np.random.default_rng(0).integers(256, size=(40, 8, 8), dtype=np.uint8))
    np.save(tmp_path / "labels.npy", np.arange(40) % 10)
    loaded, streamed = (
        psgdsim.run(
            {**tiny, "execution": execution, "data": {"kind": "images", "path": str(tmp_path), "stream": stream}},
            out=tmp_path / f".{stream}",
        )
        for stream in (False, True)
    )
    assert streamed.summary["final"] == pytest.approx(loaded.summary["final"], rel=1e-6)


def test_terabyte_dataset_reads_only_the_requested_samples():
    rows = data.some_rows(lambda places: np.repeat(places[:, None], 2**20, axis=1), 2 * np.arange(2**17))
    assert (rows.nbytes, rows[np.array([[3, 5]])][..., 0].tolist()) == (2**40, [[6, 10]])


def test_many_streamed_rows_are_evaluated_on_a_sample():
    counts, values = [], np.linspace(0, 1, 100_000, dtype=np.float32)
    rows = data.some_rows(lambda ids: counts.append(len(ids)) or values[ids], np.arange(len(values)), stream=True)
    model = models.Model(None, lambda _, inputs: inputs, lambda outputs, targets: outputs * targets)
    found = evaluation.Evaluator(model, data.Dataset(rows, values, values[:0], values[:0], 1)).evaluate({})
    assert (found["train_loss"], sum(counts)) == (pytest.approx(1 / 3, abs=0.01), 1 + evaluation.MAX_STREAMED_EVAL_ROWS)


def test_a_large_text_is_read_in_pieces(tmp_path, monkeypatch):
    monkeypatch.setattr(sys.modules["psgdsim.data.language.text"], "PIECE_NBYTES", 6)
    (tmp_path / "text").write_bytes(("\ufeff" + "grüße\r\n" * 3).encode())
    rows = data.text(str(tmp_path), context=8, test_share=0, stream=True).load(0).train_inputs
    assert rows[:].astype(np.uint8).tobytes().decode() == "grüße\n" * 2
    (tmp_path / "text").write_bytes("schöne ".encode() + "grüße".encode("latin-1"))
    with pytest.raises(DatasetError, match="expected text in UTF-8; got the byte 0xfc"):
        data.text(str(tmp_path)).load(0)


def test_hugging_face_images_honour_exif_rotation_and_16_bit_depth(tmp_path):
    file, exif = io.BytesIO(), Image.Exif()
    exif[0x0112] = 3  # upside down
    Image.fromarray(np.uint16([[0, 51 * 257]])).save(file, "png", exif=exif)
    table = pyarrow.table({"image": [{"bytes": file.getvalue(), "path": "a.png"}], "label": [4]})
    for name in ("data-00000-of-00001.arrow", "cache-1f.arrow"):
        with pyarrow.ipc.new_stream(tmp_path / name, table.schema) as writer:
            writer.write_table(table)
    rows = data.images(str(tmp_path), grey=True).load(0).train_inputs
    assert np.rint(255 * rows).tolist() == [[[51, 0]]]


@pytest.mark.parametrize("partition", [{"kind": "by_group"}, {"kind": "label_shards", "shards_per_block": 1}])
def test_each_worker_gets_a_file(partition, tiny, tmp_path):
    for letter, length in {"a": 32, "b": 31, "c": 32}.items():
        (tmp_path / letter).write_text(letter * length)
    (tmp_path / ".DS_Store").write_bytes(b"\xff\0\1")
    text = {"kind": "text", "path": str(tmp_path), "context": 4, "test_share": 0, "partition": partition}
    task = build(from_dict({**tiny, "data": text, "model": {"kind": "transformer", "depth": 1}})).task
    seen = [task.dataset.train_inputs[task.blocks(3).ids(1, block), 1] for block in range(3)]
    assert sorted(bytes(each.tolist()) for each in seen) == [b"a" * 8, b"b" * 8, b"c" * 8]


def split(partition, targets, num_blocks):
    return [block.tolist() for block in partition.split(np.array(targets), num_blocks, np.random.default_rng(0))]


def test_contiguous_group_and_label_shard_partitions_split_as_expected():
    assert split(data.contiguous(), [0.0] * 5, 2) == [[0, 1, 2], [3, 4]]
    assert split(data.by_group(), [7, 3, 3, 9, 3, 7], 2) == [[1, 2, 4], [0, 3, 5]]
    assert sorted(split(data.label_shards(1), [0.1, 5.5, 0.2, 7.5], 2)) == [[0, 2], [1, 3]]
    with pytest.raises(ScenarioError, match=r"at least 3 groups .* have 2"):
        split(data.by_group(), [0, 1, 1], 3)
