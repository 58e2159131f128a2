"""pyarrow and the cache give the table that the readers in Python give."""

from __future__ import annotations

import dataclasses
import json
import os
import time

import numpy as np
import pytest

from psgdsim.base.errors import DatasetError
from psgdsim.base.tables import bulk, cells, delimited, json_tables
from psgdsim.data import table
from psgdsim.data.reading import cache as table_cache
from psgdsim.data.tabular.reading import Request, read_table

ROWS = [f"{i * 0.37:.4f},{'ab'[i % 2]} ,{i % 7:03},2024-01-{1 + i % 28:02},{i % 3}" for i in range(120)]
CSV = "\n".join(["x,word,zip,day,y", *ROWS, ""])
RECORDS = [
    {"x": i / 8, "v": [i, 1.5], "w": "ab"[i % 2], "on": i > 5, "day": "2024-01-02", "y": i % 3} for i in range(250)
]
LINES = "".join(f"{json.dumps(record)}\n" for record in RECORDS)

REGULAR = {
    "plain.csv": CSV,
    "windows.csv": "\ufeff" + CSV.replace("\n", "\r\n"),
    "titled.csv": "# made by hand\nA table\n\n" + CSV,
    "missing.csv": CSV + "NA,,,,1\n\n?,b,1,2024-01-01,\n",
    "quoted.csv": CSV + '"1.5","c, d",1,2024-01-01,1',
    "german.csv": CSV.replace(",", ";").replace(".", ","),
    "headless.csv": "\n".join(f"{i},{i % 5},{i % 2}" for i in range(99)),
    "plain.jsonl": LINES,
    "missing.jsonl": LINES + '\n{"v": [1, 2], "y": 1, "x": null}',
}
IRREGULAR = {
    "total.csv": CSV + "Total,,,,3\n",
    "again.csv": CSV + CSV,
    "comment.csv": CSV + "# the end\n",
    "blank.csv": CSV + ",,,,\n",
    "short.csv": CSV + "1,a\n",
    "money.csv": CSV + "$5,a,1,2024-01-01,1\n",
    "broken_line.csv": CSV + '1,"a\nb",1,2024-01-01,1\n',
    "spaced.csv": CSV + '1, "a",1,2024-01-01,1\n',
    "mac.csv": CSV.replace("\n", "\r"),
    "new_key.jsonl": LINES + '{"z": 1, "y": 0}\n{"z": 0, "y": 1}\n' * 3,
    "no_list.jsonl": LINES + '{"y": 0}\n',
}


def facts(path, **options):
    data = table(str(path), **options).load(0)
    arrays = (data.train_inputs, data.train_targets, data.test_inputs, data.test_targets)
    return [each.tolist() for each in arrays], dataclasses.asdict(data.source)


def forbid(monkeypatch, *places):
    for module, name in places:
        monkeypatch.setattr(module, name, lambda *_: pytest.fail("it is parsed"))


@pytest.mark.parametrize("name", [*REGULAR, *IRREGULAR])
def test_pyarrow_gives_the_same_table(name, tmp_path, monkeypatch):
    (path := tmp_path / name).write_bytes((REGULAR | IRREGULAR)[name].encode())
    settings = [{}, {"as_text": ("zip",), "target": "y", "predict": "class"}][: 1 + ("zip" in path.read_text())]
    expected = [facts(path, **options) for options in settings]
    monkeypatch.setattr(bulk, "MIN_NBYTES", 0)
    monkeypatch.setattr(cells, "CHUNK_NBYTES", 500)
    if name in REGULAR:
        forbid(monkeypatch, (delimited, "rows_to_chunks"), (json_tables, "_records_to_chunks"))
    for options, (arrays, source) in zip(settings, expected, strict=True):
        found = facts(path, **options)
        assert found[1] == source
        for one, other in zip(found[0], arrays, strict=True):
            np.testing.assert_allclose(one, other, atol=1e-6)


@pytest.mark.parametrize(
    ("end", "message"), [("1,a,1,2024-01-01,1,9\n", "122: expected 5 cells"), ('1,a,1,2024-01-01,"1\n', "122: ")]
)
def test_an_error_keeps_its_place(end, message, tmp_path, monkeypatch):
    monkeypatch.setattr(bulk, "MIN_NBYTES", 0)
    (tmp_path / "t.csv").write_text(CSV + end)
    with pytest.raises(DatasetError, match=message):
        facts(tmp_path / "t.csv")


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
        found = read_table(Request(str(tmp_path / "t.csv"), None, None, None, None, leave_out, (), False, False))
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
