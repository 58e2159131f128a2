"""Data `text`: texts in columns of tables, and tokens of a tokenizer."""

from __future__ import annotations

import numpy as np
import pyarrow
import pytest
from tokenizers import Tokenizer, models, pre_tokenizers, trainers

from psgdsim.base.errors import DatasetError
from psgdsim.data import text
from psgdsim.data.language import tokens
from psgdsim.data.language.text import generate_stories

TEXTS = ["a cat sat", "a mat"]


@pytest.fixture
def folder(tmp_path):
    """A data set as Hugging Face's `datasets` saves it, in two files."""
    for i, each in enumerate(TEXTS):
        table = pyarrow.table({"text": [each], "label": [i]})
        with pyarrow.ipc.new_stream(tmp_path / f"data-0000{i}-of-00002.arrow", table.schema) as writer:
            writer.write_table(table)
    return tmp_path


def test_a_column_of_a_data_set_of_hugging_face(folder):
    data = text(str(folder), context=5, test_share=0, column="text").load(0)
    assert data.train_inputs.astype(np.uint8).tobytes() == b"a cat sat\na mat"[: 5 * len(data.train_inputs)]
    with pytest.raises(DatasetError, match="unknown column 'texts'; did you mean 'text'"):
        text(str(folder), column="texts").load(0)


def characters(path):
    return text(str(path), context=1, test_share=0).load(0).train_inputs.astype(np.uint8).tobytes().decode()


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.jsonl", '{"source": "web", "Text": "a cat"}\n{"source": "book", "Text": "a mat"}\n'),
        ("a.jsonl", '{"id": 1, "body": "a cat"}\n{"id": 2, "body": "a mat"}\n'),
        ("a.csv", "day,story,stars\n2024-01-01,a cat,NA\n2024-01-02,a mat,3\n"),
        ("a.csv", 'text\na cat\n"a mat"\n'),
    ],
)
def test_a_table_gives_its_texts_without_its_syntax(name, content, tmp_path):
    (tmp_path / name).write_text(content)
    (tmp_path / "README.md").write_text("About the data")
    assert characters(tmp_path / name) == characters(tmp_path) == "a cat\na ma"


def test_the_column_named_text_needs_no_key(folder):
    assert characters(folder) == "a cat sat\na ma"


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"a.csv": "ask,answer\nwho,me\n"}, "got texts in ask, answer: write `column: ask`"),
        ({"a.csv": "x,y\n1,2\n"}, "got none in x, y: write `column: x`"),
        ({"a.jsonl": '{"text": "a"}', "b.txt": "b"}, "got both, such as b.txt and a.jsonl"),
    ],
)
def test_unclear_texts_are_refused(files, message, tmp_path):
    for name, content in files.items():
        (tmp_path / name).write_text(content)
    with pytest.raises(DatasetError, match=message):
        characters(tmp_path)


def test_a_text_in_windows_1252(tmp_path):
    (tmp_path / "a.txt").write_bytes("Grüße.".encode("cp1252"))
    assert characters(tmp_path) == "Grüße"


def test_tokens_are_those_of_the_tokenizer(folder):
    tokenizer = Tokenizer(models.WordLevel({"a": 0, "cat": 1, "sat": 2, "mat": 3, "?": 4}, unk_token="?"))
    tokenizer.pre_tokenizer = pre_tokenizers.Whitespace()
    tokenizer.enable_truncation(2)
    tokenizer.enable_padding(length=9)
    tokenizer.save(str(folder / "tokenizer.json"))
    data = text(str(folder), context=2, test_share=0, column="text", tokenizer=str(folder / "tokenizer.json")).load(0)
    assert (data.train_inputs.tolist(), data.train_targets.tolist()) == ([[0, 1], [2, 0]], [[1, 2], [0, 3]])
    assert data.num_outputs == 5
    with pytest.raises(DatasetError, match=r"tokenizer: .*none\.json: cannot be read"):
        text(str(folder), column="text", tokenizer=str(folder / "none.json")).load(0)


@pytest.mark.parametrize(
    "splitter",
    [pre_tokenizers.Metaspace(prepend_scheme="first"), pre_tokenizers.ByteLevel(add_prefix_space=True), None],
    ids=["metaspace", "bytes", "none"],
)
def test_chunks_give_the_tokens_of_the_whole_text(splitter, tmp_path, monkeypatch):
    monkeypatch.setattr(tokens, "CHUNK_CHARS", 500)
    monkeypatch.setattr(tokens, "OVERLAP_TOKENS", 32)
    content = generate_stories(4000).replace("Ben", "Bén\n\n")
    tokenizer = Tokenizer(models.BPE())
    if splitter is not None:
        tokenizer.pre_tokenizer = splitter
    tokenizer.train_from_iterator([content], trainers.BpeTrainer(vocab_size=120, show_progress=False))
    expected = tokenizer.encode(content).ids
    tokenizer.model.dropout = 0.5
    tokenizer.save(str(tmp_path / "tokenizer.json"))
    (tmp_path / "a.txt").write_bytes(content.encode())
    data = text(str(tmp_path), context=1, test_share=0, tokenizer=str(tmp_path / "tokenizer.json")).load(0)
    assert data.train_inputs.ravel().tolist() == expected[:-1]


def test_a_model_has_an_output_for_the_largest_token(tmp_path):
    Tokenizer(models.WordLevel({"?": 0, "a": 5}, unk_token="?")).save(str(tmp_path / "t.json"))
    assert tokens.Vocabulary(str(tmp_path / "t.json"), tokens.DataProvenance()).size == 6
