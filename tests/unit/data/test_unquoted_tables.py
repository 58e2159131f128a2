"""Tab-separated files: those without quoting against `str.split`, and those with it against the `csv` module."""

from __future__ import annotations

import csv

import numpy as np
import pytest

from psgdsim import data
from psgdsim.data.reading import cache as table_cache
from psgdsim.errors import DatasetError

SENTENCES = [f"see you, at {i}" for i in range(70)]
LAYOUTS = {
    "SST-2": ("sentence\tlabel\n", "{text}\t{label}\n", {"text": "sentence"}),
    "CoLA": ("", "gj04\t{label}\t\t{text}\n", {"text": "4", "target": "2"}),
    "SMS": ("", "kind{label}\t{text}\n", {"text": "2", "target": "1"}),
}


def texts_in(path, **keys):
    dataset = data.table(str(path), test_share=0, in_order=True, **keys).load(0)
    return [bytes(row[row >= 0].tolist()).decode() for row in dataset.train_inputs], dataset.source.guesses


def write(path, layout, odd):
    header, line, keys = LAYOUTS[layout]
    texts = [odd.get(i, text) for i, text in enumerate(SENTENCES)]
    path.write_text(header + "".join(line.format(text=text, label=i % 2) for i, text in enumerate(texts)))
    return texts, keys


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize(
    "odd",
    [
        {0: '"Never" she said'},
        {65: '"It goes on'},
        {7: '"It goes on', 60: 'and ends"'},
        {3: '"A quotation"'},
        {3: '"Yes, all"', 9: 'a 5" disk'},
        {0: "#1 hit", 9: "# 2 of them"},
    ],
)
def test_every_line_is_a_sample(tmp_path, layout, odd):
    texts, keys = write(tmp_path / "a.tsv", layout, odd)
    found, guesses = texts_in(tmp_path / "a.tsv", **keys)
    assert found == texts
    assert ("quotes are part of the text (quoting: false)" in guesses) == ('"' in "".join(texts))
    tokens = data.text(str(tmp_path / "a.tsv"), 1, 0, column=keys["text"]).load(0).train_inputs
    assert bytes(np.ravel(tokens).tolist()).decode() == "\n".join(texts)[:-1]


@pytest.mark.parametrize("quoting", [csv.QUOTE_MINIMAL, csv.QUOTE_NONNUMERIC, csv.QUOTE_ALL])
@pytest.mark.parametrize("odd", ['"Never" she said', '"all"', "two\nlines", "a\ttab", 'a\n# b\n"c" d', 'a "b"\nc\td'])
@pytest.mark.parametrize("order", [1, -1])
def test_quoted_files_lose_their_quotes(tmp_path, quoting, odd, order):
    texts = [*SENTENCES[:5], odd, *SENTENCES[5:]]
    with (tmp_path / "a.tsv").open("w", newline="") as file:
        rows = [("label", "text"), *((i % 2, text) for i, text in enumerate(texts))]
        csv.writer(file, delimiter="\t", quoting=quoting).writerows(row[::order] for row in rows)
    assert texts_in(tmp_path / "a.tsv", text="text")[0] == texts


def test_the_key_decides_also_for_a_cached_table(tmp_path, monkeypatch):
    monkeypatch.setattr(table_cache, "MIN_NBYTES", 0)
    monkeypatch.setattr(table_cache, "compile_cache_root", lambda: tmp_path / "cache")
    texts, keys = write(tmp_path / "a.tsv", "SST-2", {3: '"Yes, all"'})
    for quoting, expected in [(None, "Yes, all"), (False, texts[3]), (True, "Yes, all"), (False, texts[3])]:
        assert texts_in(tmp_path / "a.tsv", quoting=quoting, **keys)[0][3] == expected
    write(tmp_path / "a.tsv", "SST-2", {60: '"Never" again'})
    with pytest.raises(DatasetError, match=r"a\.tsv:62: "):
        texts_in(tmp_path / "a.tsv", quoting=True, **keys)
