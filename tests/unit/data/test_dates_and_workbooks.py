"""Dates as people write them, and workbooks whose cells have the wrong type."""

from __future__ import annotations

import unicodedata
from datetime import UTC, date, datetime

import openpyxl
import pytest

from psgdsim.base.errors import DatasetError
from psgdsim.data.tabular.reading import read_table
from psgdsim.data.tabular.request import TableRequest


def read(path, rows):
    if path.suffix == ".csv":
        path.write_text("".join(",".join(map(str, row)) + "\n" for row in rows))
    else:
        book = openpyxl.Workbook()
        for row in rows:
            book.active.append(row)
        book.save(path)
    return read_table(TableRequest(str(path), None, None, None, None, (), (), False, False))


def first_column(path, title, cells):
    return read(path, [[title, "y"], *([cell, "a"] for cell in cells)]).matrix[:, 0].tolist()


def seconds(*moments):
    return [datetime.fromisoformat(moment).replace(tzinfo=UTC).timestamp() for moment in moments]


@pytest.mark.parametrize(
    ("cells", "expected"),
    [
        (["01/01/20", "02/02/20"], ["2020-01-01", "2020-02-02"]),
        (["01/02/20", "13/02/20"], ["2020-02-01", "2020-02-13"]),
        (["1/2/99", "1/13/20 9:30 PM"], ["1999-01-02", "2020-01-13 21:30"]),
        (["01.02.49", "02.02.50"], ["2049-02-01", "1950-02-02"]),
        (["01JAN2020", "2feb20", "03-Mar-20"], ["2020-01-01", "2020-02-02", "2020-03-03"]),
        (["Jan-1-1995", "Feb/13/1995", "March 2 1995"], ["1995-01-01", "1995-02-13", "1995-03-02"]),
        (["01JAN2020:12:30:15.5"], ["2020-01-01 12:30:15.5"]),
        (["2020-01-01 12:00:00.25", "2020-01-01 12:00:00+01:00"], ["2020-01-01 12:00:00.25", "2020-01-01 11:00"]),
        (["2020-01-01", 43832.5, "2020-01-03"], ["2020-01-01", "2020-01-02 12:00", "2020-01-03"]),
    ],
)
@pytest.mark.parametrize("name", ["a.csv", "a.xlsx"])
def test_dates(name, cells, expected, tmp_path):
    assert first_column(tmp_path / name, "when", cells) == seconds(*expected)


@pytest.mark.parametrize(
    ("cells", "message"),
    [
        (["01/01/20", "01/02/20"], "expected a date as 2024-01-31; got '01/02/20', whose day or month may be first"),
        (["20/01/30", "20/01/31", "20/02/01"], "expected years of four digits, as the day may be last"),
        (["2020-01-01", "7", "2020-01-03"], "expected a date as 2024-01-31; got '7'"),
    ],
)
def test_unclear_dates_are_refused(cells, message, tmp_path):
    with pytest.raises(DatasetError, match=message):
        first_column(tmp_path / "a.csv", "when", cells)


@pytest.mark.parametrize("name", ["a.csv", "a.xlsx"])
def test_the_title_tells_serial_dates_from_numbers(name, tmp_path):
    for title in ("visit date", "OrderDate"):
        assert first_column(tmp_path / name, title, [43831, 43832]) == seconds("2020-01-01", "2020-01-02")
    assert first_column(tmp_path / name, "updates", [43831, 43832]) == [43831, 43832]


def test_cells_formatted_as_dates(tmp_path):
    cells = [date(2020, 1, 1), datetime(2020, 1, 2, 6), 43833]
    assert first_column(tmp_path / "a.xlsx", "when", cells) == seconds("2020-01-01", "2020-01-02 06:00", "2020-01-03")


def test_decimal_commas_as_text_beside_numbers(tmp_path):
    assert first_column(tmp_path / "a.xlsx", "x", ["1,5", 2.125, "1.234,5", 3]) == [1.5, 2.125, 1234.5, 3]
    with pytest.raises(DatasetError, match="one clear decimal mark; got '1,234'"):
        first_column(tmp_path / "a.xlsx", "x", [2.5, "1,234"])


def test_decomposed_accents_are_the_same_word(tmp_path):
    decomposed = unicodedata.normalize("NFD", "Zürich")
    [column, _] = read(tmp_path / "a.xlsx", [[f"{decomposed}?", "y"], ["Zürich", 1], [decomposed, 2]]).columns
    assert (column.name, list(column.codes)) == ("Zürich?", ["Zürich"])


@pytest.mark.parametrize(
    ("rows", "message"),
    [
        ([["x", "y"]], "sheet Sheet: row 1: expected rows below the header"),
        ([[], ["x", "y"], [1, 2], [1, 2], [1, 2, 3]], "sheet Sheet: row 5: expected 2 cells"),
    ],
)
def test_a_fault_in_a_sheet_has_its_row(rows, message, tmp_path):
    with pytest.raises(DatasetError, match=message):
        read(tmp_path / "a.xlsx", rows)
