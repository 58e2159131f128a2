"""Rows on disk behave like a list, and a link to them stays right whatever is written later."""

from operator import itemgetter

import pytest

from psgdsim.base.errors import CheckpointError
from psgdsim.base.io.row_file import RowFile
from psgdsim.base.io.row_series import RowSeries, chain_rows, sorted_table


def rows(first, last, **more):
    return [{"step": step, "loss": 1 / step, **more} for step in range(first, last + 1)]


def series_of(file, content):
    series = RowSeries(file)
    series.extend(content)
    return series


@pytest.fixture
def file(tmp_path):
    return RowFile(tmp_path / "rows.bin")


@pytest.mark.parametrize("index", [0, 255, 256, 599, 600, -1, slice(250, 610), slice(-20, None), slice(9, 3)], ids=str)
def test_rows_are_indexed_like_a_list(file, index):
    whole = chain_rows([[], series_of(file, rows(1, 600)), [], rows(601, 700)])
    assert whole[index] == rows(1, 700)[index]


@pytest.mark.parametrize("num", [1, 256, 257, 300, 600])
def test_a_series_continues_from_any_row_and_leaves_the_other_branch_whole(file, num):
    first = series_of(file, rows(1, 600))
    second = RowSeries.from_state(file, first.state_until(num))
    second.extend(rows(num + 1, 900, again=True))
    assert list(RowSeries.from_state(file, second.to_state())) == rows(1, num) + rows(num + 1, 900, again=True)
    assert list(RowSeries.from_state(file, first.to_state())) == rows(1, 600)


def test_a_kill_at_any_byte_of_a_block_loses_and_doubles_no_row(file):
    series = series_of(file, rows(1, 3))
    series.flush()
    saved, size = series.to_state(), file.path.stat().st_size
    series.extend(rows(4, 5, lost=True))
    series.flush()
    data = file.path.read_bytes()
    for end in range(size, len(data) + 1):
        file.path.write_bytes(data[:end])
        resumed = RowSeries.from_state(file, saved)
        resumed.extend(rows(4, 6))
        resumed.flush()
        assert list(RowSeries.from_state(file, resumed.to_state())) == rows(1, 6)


def test_any_changed_or_missing_byte_is_noticed(file):
    series = RowSeries(file)
    for step in (1, 2):
        series.extend(rows(step, step))
        series.flush()
    data = file.path.read_bytes()
    for place, byte in enumerate(data):
        for damaged in (data[:place], data[:place] + bytes([byte ^ 0x80]) + data[place + 1 :]):
            file.path.write_bytes(damaged)
            with pytest.raises(CheckpointError, match="damaged or missing"):
                RowSeries.from_state(file, series.to_state())


def test_rows_that_cannot_be_written_stay_in_memory_until_they_can(file):
    file.path.mkdir()
    series = series_of(file, rows(1, 300))
    assert series.to_state() == {"rows": rows(1, 300)}
    file.path.rmdir()
    series.flush()
    assert (series.to_state()["rows"], list(series)) == ([], rows(1, 300))


@pytest.mark.parametrize("every", [1, 3, 512])
def test_thinning_keeps_the_multiples(file, every):
    thinned = series_of(file, rows(1, 1100)).iter_every(100, 1090, every)
    assert list(thinned) == [row for row in rows(101, 1090) if row["step"] % every == 0]


@pytest.mark.parametrize(("num", "highest"), [(3, 3), (300, 300), (1000, 600), (1300, 700)])
def test_the_highest_step_is_found_in_any_block(file, num, highest):
    series = series_of(file, rows(1, 600) + rows(1, 700))
    series.truncate(num)
    assert max(row["step"] for row in series.max_step_rows()) == highest


def test_rows_on_disk_are_sorted_as_those_in_memory(file):
    parts = [rows(5, 400, late=1) + rows(3, 300, incarnation=2), rows(1, 500, version=0)]
    key = itemgetter("step")
    columns, merged = sorted_table(chain_rows(series_of(file, part) for part in parts), key)
    assert (columns, list(merged)) == sorted_table(chain_rows(parts), key)
    assert columns == ["step", "loss", "version", "incarnation", "late"]
