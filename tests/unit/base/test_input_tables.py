"""Tables as people save them: every form means the same rows, and what can be read in two ways is refused."""

from __future__ import annotations

import csv
import io

import pytest

from psgdsim.base.tables.keyed import read_keyed
from psgdsim.base.tables.schema import ColumnSpec, read_table
from psgdsim.base.units import BANDWIDTH, TIME

COLUMNS = (
    ColumnSpec("time", TIME.parse, ("t",)),
    ColumnSpec("link", str, has_numbers=False),
    ColumnSpec("bandwidth", BANDWIDTH.parse, ("capacity",)),
    ColumnSpec("note", str, has_numbers=False, default="-"),
)
TEXT = 'time,link,bandwidth\n0 s,*,1 Mbit/s\n1.5 s,"a, b",2.5 Mbit/s\n'
ROWS = [(0.0, "*", 1e6, "-"), (1.5, "a, b", 2.5e6, "-")]


def read(tmp_path, content, columns=COLUMNS, max_rows=100):
    path = tmp_path / "table.csv"
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return [row for _, row in read_table(path, columns, 2**20, max_rows)]


def written(separator=",", *, decimal=".", quoting=csv.QUOTE_MINIMAL, order=(0, 1, 2)):
    text = io.StringIO()
    writer = csv.writer(text, delimiter=separator, quoting=quoting, lineterminator="\n")
    for row in csv.reader(TEXT.splitlines()):
        cells = [row[0].replace(".", decimal), row[1], row[2].replace(".", decimal)]
        writer.writerow([cells[i] for i in order])
    return text.getvalue()


FORMS = {
    "as it is": TEXT,
    "no header": TEXT.partition("\n")[2],
    "capital letters": TEXT.replace("time,link,bandwidth", "Time,LINK,Bandwidth"),
    "other names": TEXT.replace("time,link,bandwidth", "t,link,capacity"),
    "a unit for a column": 'time (ms),link,bandwidth [Mbit/s]\n0,*,1\n1500,"a, b",2.5\n',
    "a unit behind a line": 'time_ms,link,bandwidth_mbps\n0,*,1\n1500,"a, b",2.5\n',
    "units in capitals": 'TIME (MS),LINK,BANDWIDTH (MBIT/S)\n0,*,1\n1500,"a, b",2.5\n',
    "comments with commas": TEXT.replace("Mbit/s\n", "Mbit/s #so, far\n"),
    "a unit in words": 'time in ms,link,bandwidth in Gbit/s\n0,*,0.001\n1500,"a, b",2.5e-3\n',
    "mark of UTF-8": TEXT.encode("utf-8-sig"),
    "UTF-16": TEXT.encode("utf-16"),
    "UTF-16, big end first": b"\xfe\xff" + TEXT.encode("utf-16-be"),
    "Windows-1252": TEXT.replace("0 s", "0 µs").encode("cp1252"),
    "a row of units": 'time,link,bandwidth (Mbit/s)\n[ms],-,Mbit/s\n0,*,1\n1500,"a, b",2.5\n',
    "full-width brackets": 'time \uff08ms\uff09,link,bandwidth\n0,*,1M\n1500,"a, b",2.5M\n',
    "a row of totals": TEXT + "Total,,3.5 Mbit/s\n",
    "Windows lines": TEXT.replace("\n", "\r\n"),
    "old Mac lines": TEXT.replace("\n", "\r"),
    "no last line end": TEXT.rstrip("\n"),
    "semicolons": written(";"),
    "tabs": written("\t"),
    "bars": written("|"),
    "spaces": written(" "),
    "decimal commas": written(";", decimal=","),
    "decimal commas in quotes": written(",", decimal=","),
    "all in quotes": written(quoting=csv.QUOTE_ALL),
    "Excel's first line": "sep=;\n" + written(";"),
    "other order": written(order=(2, 0, 1)),
    "a title": "Links of the week,,\nexported 2024-05-01 10:00\n\n" + TEXT,
    "comments": "# measured\n" + TEXT.replace("Mbit/s\n", "Mbit/s # so\n"),
    "empty rows and cells": TEXT.replace("\n", ",,\n") + ",,,\n   \n\n",
    "a column more": 'id,time,link,bandwidth,comment\n1,0 s,*,1 Mbit/s,x\n2,1.5 s,"a, b",2.5 Mbit/s\n',
    "pandas with its index": ',time,link,bandwidth\n0,0 s,*,1 Mbit/s\n1,1.5 s,"a, b",2.5 Mbit/s\n',
    "R with names of rows": '"time" "link" "bandwidth"\n"1" "0 s" "*" "1 Mbit/s"\n"2" "1.5 s" "a, b" "2.5 Mbit/s"\n',
    "thousands": 'time,link,bandwidth\n0 s,*,"1,000 kbit/s"\n1.5 s,"a, b","2,500 kbit/s"\n',
    "thousands and decimal commas": 'time;link;bandwidth\n0 s;*;1.000,0 kbit/s\n1,5 s;"a, b";2.500 kbit/s\n',
    "spaces within numbers": 'time,link,bandwidth\n0 s,*,1 000 kbit/s\n1.5 s,"a, b",2\N{NO-BREAK SPACE}500 kbit/s\n',
}


@pytest.mark.parametrize("form", FORMS)
def test_every_form_means_the_same(form, tmp_path):
    assert read(tmp_path, FORMS[form]) == ROWS


def test_names_are_the_same_however_their_accents_are_stored(tmp_path):
    (row,) = read(tmp_path, "time,link,bandwidth\n0 s,Zu\N{COMBINING DIAERESIS}rich,1 Mbit/s\n")
    assert row[1] == "Z\N{LATIN SMALL LETTER U WITH DIAERESIS}rich"


def test_a_mark_within_a_name_begins_no_comment(tmp_path):
    assert [row[1] for row in read(tmp_path, 'time,link,bandwidth\n0 s,a#2,1G\n1 s,"b #3",1G\n')] == ["a#2", "b #3"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "1: expected the header 'time,link,bandwidth'; got an empty table"),
        ("tiem,link,bandwidth\n0 s,*,1G\n", "1: expected the header 'time,link,bandwidth'; got 'tiem,link,bandwidth'"),
        ("time,link,bandwidth,notes\n0 s,*,1G\n", "1: unknown column 'notes'; did you mean 'note'"),
        ("time,link,bandwidth,rtt\n0 s,*,1G,5\n", "1: unknown column 'rtt'"),
        ("time,link,bandwidth,capacity\n0 s,*,1G,2G\n", "1: unknown column 'capacity'"),
        ("time,link,bandwidth\n0 s,*\n", "2: bandwidth: expected a value in every row; got '0 s,.*'"),
        ("time,link,bandwidth\n0 s,*,1G\n#N/A,*,1G\n", "3: time: expected a time .*; got '#N/A'"),
        ("time,link,bandwidth\n0,5 s,*,1G\n", "2: expected at most 3 values as the header has; got '0,5 s,.*'"),
        ("time,link,bandwidth\n0 s,*,fast\n", "2: bandwidth: expected a bandwidth .*; got 'fast'"),
        ("time,link,bandwidth\n7,*,1G\n", "2: time: .*the unit is missing"),
        ('time,link,bandwidth\n0 s,*,"1,500 Mbit/s"\n', "2: bandwidth: expected a number .* write 1500 or 1.5000"),
        ("time;link;bandwidth\n0 s;*;1.500 Mbit/s\n", "2: bandwidth: expected a number .* write 1500 or 1.5000"),
        ("time;link;bandwidth\n0,5 s;*;1.5 Mbit/s\n", "2: bandwidth: expected a number with the decimal mark ','"),
        ('time,link,bandwidth\n0 s,"a,1G\n', "unexpected end of data"),
        ("time,link,bandwidth\n" + "0 s,*,1G\n" * 101, "1: expected at most 100 rows; there are more"),
        (
            b"time,link,bandwidth\n4 \xc2\xb5s,*,1G\n5 \xb5s,*,1G\n",
            "3:3: expected text in UTF-8; got the byte 0xb5: save the file as UTF-8",
        ),
        (TEXT.encode("utf-16-le"), "1:2: .* UTF-16 without a byte order mark, save it as UTF-8"),
        ("time (s),link,bandwidth\nms,,\n0,*,1G\n", "2: time: expected a time"),
    ],
)
def test_malformed_table_is_refused(text, message, tmp_path):
    with pytest.raises(ValueError, match=rf"table\.csv:.*{message}"):
        read(tmp_path, text)


@pytest.mark.parametrize("name", ["run #1", "run #a", "#1", "run # 1"])
@pytest.mark.parametrize("separator", [",", ";", "\t"])
def test_a_mark_in_a_name_without_quotes_is_text(name, separator, tmp_path):
    (tmp_path / "a").write_text(f"name,steps\n# old,1\n{name},3 # few\n".replace(",", separator))
    assert list(read_keyed(tmp_path / "a", {"name", "steps"}, 999, 9)) == [(3, {"name": name, "steps": "3"})]
