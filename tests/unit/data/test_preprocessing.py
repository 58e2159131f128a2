"""Standardised and augmented images, unscaled tables, and texts with tokenizers."""

from __future__ import annotations

import jax
import numpy as np
import pytest
from tokenizers import Tokenizer, models, pre_tokenizers, processors

from psgdsim.base.errors import DatasetError
from psgdsim.data import digits, images, table, text

WORDS = {"?": 0, "good": 1, "bad": 2, "film": 3, "[CLS]": 4, "[SEP]": 5}


@pytest.fixture
def colours(tmp_path):
    generator = np.random.default_rng(0)
    pixels = (generator.random((50, 6, 5, 3)) * [250, 100, 20] + 1).astype(np.uint8)
    np.savez(tmp_path / "a.npz", images=pixels, labels=np.arange(50) % 2)
    return str(tmp_path / "a.npz")


@pytest.fixture
def tokenizer(tmp_path):
    made = Tokenizer(models.WordLevel(WORDS, unk_token="?"))
    made.pre_tokenizer = pre_tokenizers.Whitespace()
    made.post_processor = processors.BertProcessing(("[SEP]", 5), ("[CLS]", 4))
    (tmp_path / "model").mkdir()
    made.save(str(tmp_path / "model" / "tokenizer.json"))
    return str(tmp_path / "model")


@pytest.mark.parametrize("stream", [False, True])
def test_each_channel_is_standardised_by_the_training_images(colours, stream):
    plain, data = images(colours).load(0), images(colours, standardize=True, stream=stream).load(0)
    mean, spread = plain.train_inputs.mean(axis=(0, 1, 2)), plain.train_inputs.std(axis=(0, 1, 2))
    np.testing.assert_allclose(data.train_inputs[:], (plain.train_inputs - mean) / spread, atol=1e-4)
    np.testing.assert_allclose(data.test_inputs[:], (plain.test_inputs - mean) / spread, atol=1e-4)


def test_augmentation_gives_every_crop_of_the_padded_image_and_its_mirror(colours):
    plain, data = images(colours).load(0), images(colours, standardize=True, crop=1, flip=True).load(0)
    mean, spread = plain.train_inputs.mean(axis=(0, 1, 2)), plain.train_inputs.std(axis=(0, 1, 2))
    padded = (np.pad(plain.train_inputs[0], [(1, 1), (1, 1), (0, 0)]) - mean) / spread
    crops = [padded[i : i + 6, j : j + 5][:, ::side] for i in range(3) for j in range(3) for side in (1, -1)]
    ids = np.zeros(300, int)
    drawn = np.asarray(jax.jit(data.augment)(data.train_inputs[ids], ids, jax.random.key(0)))
    distances = abs(drawn[:, None] - np.array(crops)).max(axis=(2, 3, 4))
    assert distances.min(axis=1).max() < 1e-4
    assert len(set(distances.argmin(axis=1))) == 18


def test_images_are_not_augmented_unless_asked():
    assert digits(standardize=True).load(0).augment is None


def test_a_table_can_stay_unscaled(tmp_path):
    (tmp_path / "t.csv").write_text("x,y\n10,a\n,b\n30,a\n")
    data = table(str(tmp_path / "t.csv"), test_share=0, in_order=True, standardize=False).load(0)
    assert data.train_inputs.tolist() == [[10], [20], [30]]


def test_a_column_of_sentences_becomes_rows_of_tokens(tmp_path, tokenizer):
    (tmp_path / "t.csv").write_text("sentence,label,idx\ngood film,pos,0\nbad bad bad film,neg,1\n,neg,2\nNA,pos,3\n")
    part = table(str(tmp_path / "t.csv"), test_share=0, in_order=True, text="sentence", tokenizer=tokenizer, length=5)
    data = part.load(0)
    assert data.train_inputs.tolist() == [[4, 1, 3, 5, -1], [4, 2, 2, 2, 5], [4, 5, -1, -1, -1], [4, 0, 5, -1, -1]]
    assert (data.train_inputs.dtype, data.train_targets.tolist()) == (np.int32, [1, 0, 0, 1])
    assert (data.source.inputs, data.source.warnings) == (["sentence"], [])
    assert "1 of 4 different texts are cut to length: 5" in data.source.guesses
    with pytest.raises(DatasetError, match="unknown column 'sentense'"):
        table(str(tmp_path / "t.csv"), text="sentense").load(0)
    with pytest.raises(ValueError, match="tokenizer: expected a column"):
        table("t.csv", tokenizer=tokenizer)


@pytest.mark.parametrize(("option", "end"), [(True, 5), ("[CLS]", 4)])
def test_each_document_ends_with_a_token(tmp_path, tokenizer, option, end):
    (tmp_path / "t.csv").write_text("text\ngood film\nbad\nfilm\n")
    part = text(str(tmp_path / "t.csv"), 6, 0, "text", tokenizer, end_of_text=option)
    assert part.load(0).train_targets.tolist() == [[3, end, 2, end, 3, end]]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_tokenizer_is_read_as_windows_saves_it(tmp_path, tokenizer, encoding):
    file = tmp_path / "model" / "tokenizer.json"
    file.write_text(file.read_text(encoding="utf-8"), encoding=encoding, newline="\r\n")
    (tmp_path / "t.txt").write_text("good bad film")
    assert text(str(tmp_path / "t.txt"), 2, 0, tokenizer=tokenizer).load(0).train_targets.tolist() == [[2, 3]]


def test_files_of_bytes_end_with_a_zero(tmp_path):
    for name in "ab":
        (tmp_path / f"{name}.txt").write_text(name)
    assert text(str(tmp_path), 3, 0, end_of_text=True).load(0).train_targets.tolist() == [[0, ord("b"), 0]]
    with pytest.raises(DatasetError, match="end_of_text: expected one token of the bytes; got '<eos>'"):
        text(str(tmp_path), 3, 0, end_of_text="<eos>").load(0)
