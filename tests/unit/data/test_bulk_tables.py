"""Odd rows far down give the table that a clean file gives, and so does the cache."""

from __future__ import annotations

import dataclasses
import os
import time

import numpy as np
import pytest

from psgdsim.base.errors import DatasetError
from psgdsim.base.tables import body, cells, delimited
from psgdsim.data import table
from psgdsim.data.reading import cache as table_cache
from psgdsim.data.tabular.reading import read_table
from psgdsim.data.tabular.request import TableRequest

ROWS = [f"{i * 0.37:.4f},{'ab'[i % 2]} ,{i % 7:03},2024-01-{1 + i % 28:02},{i % 3}" for i in range(120)]
CSV = "\n".join(["x,word,zip,day,y", *ROWS, ""])
LAST = "5,a,1,2024-01-01,1\n"
CLEAN = CSV + LAST + ",b,,,2\n" + LAST

SAME = {
    "Windows": "\ufeff" + CLEAN.replace("\n", "\r\n"),
    "Mac": CLEAN.replace("\n", "\r"),
    "title": "# made by hand\nA table\n\n" + CLEAN,
    "names of groups": "Inputs,,,When,\n" + CLEAN,
    "German": CLEAN.replace(",", ";").replace(".", ","),
    "marks of missing values": CLEAN.replace(",b,,,2", "NA,b, ?,-,2"),
    "total": CLEAN + "Total,,,,3\n" + "\n" * 999,
    "header again": CLEAN.replace(LAST, "x,word, zip,day,y\n" + LAST, 1),
    "comments": CLEAN.replace(LAST, '# so, "far\n' + LAST) + "```\n",
    "empty rows": CLEAN.replace(LAST, ",,,,\n  \n\n" + LAST),
    "short row": CLEAN.replace(LAST, "7,a\n" + LAST),
    "long row": CLEAN.replace(LAST, LAST[:-1] + ',,""\n'),
    "empty columns": CLEAN.replace("\n", ",,\n"),
    "money": CLEAN.replace(LAST, "$" + LAST),
    "quotes": CLEAN.replace(LAST, '"5", "a" ,"1",2024-01-01T00:00Z,"1"\n'),
    "line breaks": CLEAN.replace(LAST, '5,"a' + "\n" * 999 + '",1,2024-01-01,1\n'),
    "serial date": CLEAN.replace(LAST, "5,a,1,45292,1\n"),
}


def facts(path, **options):
    data = table(str(path), **options).load(0)
    arrays = (data.train_inputs, data.train_targets, data.test_inputs, data.test_targets)
    return [each.tolist() for each in arrays], dataclasses.asdict(data.source)


def forbid(monkeypatch, *places):
    for module, name in places:
        monkeypatch.setattr(module, name, lambda *_: pytest.fail("it is parsed"))


@pytest.mark.parametrize(("nbytes", "num_cores"), [(2**22, 1), (500, 1), (500, 3)])
@pytest.mark.parametrize("name", SAME)
def test_odd_rows_give_the_clean_table(name, nbytes, num_cores, tmp_path, monkeypatch):
    (path := tmp_path / "t.csv").write_bytes(CLEAN.encode())
    expected, _ = facts(path)
    assert len(expected[1]) + len(expected[3]) == 123
    monkeypatch.setattr(cells, "CHUNK_NBYTES", nbytes)
    monkeypatch.setattr(body, "num_cores", lambda: num_cores)
    path.write_bytes(SAME[name].encode())
    for one, other in zip(facts(path)[0], expected, strict=True):
        np.testing.assert_allclose(one, other, atol=1e-6)


@pytest.mark.parametrize("nbytes", [2**22, 500])
@pytest.mark.parametrize(
    ("end", "message"),
    [
        ("1,a,1,2024-01-01,1,9\n", "122: expected 5 cells, as other rows have; got 6"),
        ('\n# so\n1,"a\nb",1\n1,a,1,2024-01-01,1,,9\n', "126: expected 5 cells, as other rows have; got 7"),
        ('1,a,1,2024-01-01,"1\n' + LAST, "122: expected a closing quote"),
        ('1,"a"b,1,2024-01-01,1\n' + CSV, "122: expected a closing quote"),
        ("1,a,1,2024-02-30,1\n", "day: expected a date as 2024-01-31; got '2024-02-30'"),
        ('"1,5",a,1,2024-01-01,1\n', "x: expected numbers with one clear decimal mark; got '1,5'"),
    ],
)
def test_an_error_keeps_its_place(end, message, nbytes, tmp_path, monkeypatch):
    monkeypatch.setattr(cells, "CHUNK_NBYTES", nbytes)
    (tmp_path / "t.csv").write_text(CSV + end)
    with pytest.raises(DatasetError, match=message):
        facts(tmp_path / "t.csv")


def test_a_cell_without_a_title_is_no_empty_column(tmp_path):
    (tmp_path / "t.csv").write_text(CSV.replace("\n", ",\n") + "1,a,1,2024-01-01,1,9\n")
    with pytest.raises(DatasetError, match="122: expected 5 cells, as other rows have; got 6"):
        facts(tmp_path / "t.csv")


@pytest.mark.parametrize(
    ("text", "numbers"),
    [
        ('x,y\n"1,234.5",a\n-2e3,b\n(7),a\n', [1234.5, -2000, -7]),
        ("x;y\n1.234,5;a\n1.000;b\n,5;a\n", [1234.5, 1000, 0.5]),
        ("1,5;2,5\n3,5;4,5\n", [1.5, 3.5]),
        ('  x   y\n  1   "a  b"  \n 22   b \n', [1, 22]),
    ],
)
def test_numbers_keep_their_values(text, numbers, tmp_path):
    (tmp_path / "t.csv").write_text(text)
    arrays, _ = facts(tmp_path / "t.csv", standardize=False, in_order=True, test_share=0)
    assert np.ravel(arrays[0]).tolist() == numbers


def test_a_word_that_looks_like_a_number_is_the_same_word_in_the_test_file(tmp_path):
    (tmp_path / "t.csv").write_text("code,y\nA1,0\nB2,1\n007,0\n")
    (tmp_path / "u.csv").write_text("code,y\n007,1\n")
    arrays, _ = facts(tmp_path / "t.csv", test_path=str(tmp_path / "u.csv"))
    assert arrays[2] == [[1, 0, 0]]


def test_a_limit_on_addresses_allows_no_threads(tmp_path, monkeypatch):
    monkeypatch.setattr(cells, "CHUNK_NBYTES", 500)
    monkeypatch.setattr(body, "num_cores", lambda: 4)
    monkeypatch.setattr(body, "address_limit", lambda: 2**31)
    forbid(monkeypatch, (body, "ThreadPoolExecutor"))
    (tmp_path / "t.csv").write_text(CSV)
    assert len(facts(tmp_path / "t.csv", test_share=0)[0][1]) == 120


@pytest.fixture
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv("PSGDSIM_CACHE_DIR", str(tmp_path / "cache"))
    monkeypatch.setattr(table_cache, "MIN_NBYTES", 0)
    (tmp_path / "t.csv").write_text(CSV)
    return tmp_path / "cache" / "tables"


def test_the_cache_gives_the_same_table_without_parsing(cache, tmp_path, monkeypatch):
    expected = facts(tmp_path / "t.csv", group="zip")
    forbid(monkeypatch, (delimited, "detect_dialect"))
    assert facts(tmp_path / "t.csv", group="zip") == expected


def test_other_content_and_other_keys_are_parsed_anew(cache, tmp_path):
    first = facts(tmp_path / "t.csv")
    assert facts(tmp_path / "t.csv", leave_out=("x",)) != first
    (tmp_path / "t.csv").write_text(CSV.replace("0.3700", "0.9700"))
    assert facts(tmp_path / "t.csv") != first
    assert len(list(cache.iterdir())) == 3


@pytest.mark.parametrize("length", [0, 20, -8])
def test_a_damaged_entry_is_replaced(cache, tmp_path, length):
    expected = facts(tmp_path / "t.csv")
    [entry] = cache.iterdir()
    entry.write_bytes((whole := entry.read_bytes())[:length])
    assert (facts(tmp_path / "t.csv"), entry.read_bytes()) == (expected, whole)


@pytest.mark.skipif(os.name != "posix", reason="needs the time of a file's last change")
def test_an_old_file_is_read_again_only_if_it_has_changed(cache, tmp_path, monkeypatch):
    monkeypatch.setattr(table_cache, "MIN_AGE", -60)
    first, before = facts(path := tmp_path / "t.csv"), path.stat()
    with monkeypatch.context() as patch:
        forbid(patch, (table_cache, "_block_checksums"))
        assert facts(path) == first
    while path.stat().st_ctime_ns == before.st_ctime_ns:  # an edit that keeps size, inode and time of modification
        time.sleep(0.01)
        path.write_text(CSV.replace("0.3700", "0.9700"))
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert facts(path) != first


def test_a_new_file_is_always_read(cache, tmp_path, monkeypatch):
    monkeypatch.setattr(table_cache, "MIN_AGE", 3600)
    first = table_cache.entry_path([tmp_path / "t.csv"], None)
    monkeypatch.setattr(table_cache, "_block_checksums", lambda _: [0])
    assert table_cache.entry_path([tmp_path / "t.csv"], None) != first


def test_statistics_are_computed_once_per_table_and_rows(cache, tmp_path):
    calls = []

    def means(matrix, rows):
        calls.append(rows)
        return [matrix[rows].mean(0)]

    for leave_out, num_rows in [((), 50), ((), 51), (("x",), 50)] * 2:
        found = read_table(TableRequest(str(tmp_path / "t.csv"), None, None, None, None, leave_out, (), False, False))
        [mean] = found.statistics(means, np.arange(num_rows))
        assert mean.tobytes() == found.matrix[:num_rows].mean(0).tobytes()
    assert len(calls) == 3


def test_cached_notes_are_recomputed_if_damaged_and_evicted_at_the_limit(cache, monkeypatch):
    table_cache.get_or_compute("one", lambda: [1])
    [note] = cache.with_name("table_notes").iterdir()
    note.write_text("[1")
    assert [table_cache.get_or_compute("one", lambda num=num: [num]) for num in (2, 3)] == [[2], [2]]
    monkeypatch.setattr(table_cache, "MAX_RESULTS_NBYTES", 0)
    table_cache.get_or_compute("other", list)
    assert not note.exists()


def test_old_entries_make_room(cache, tmp_path, monkeypatch):
    monkeypatch.setattr(table_cache, "MAX_TABLES_NBYTES", 8000)
    for target in ("x", "y", "word"):
        facts(tmp_path / "t.csv", target=target)
    assert len(list(cache.iterdir())) == 1
