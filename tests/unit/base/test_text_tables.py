"""Tables fit their page, and lose nothing."""

from __future__ import annotations

from collections import Counter

import pytest

from psgdsim.base.output.terminal import TextLayout
from psgdsim.base.output.text_tables import StyledText, TextTable, VerbatimText

TIMES = TextTable(["name", "time to target", "bytes sent"], [["ring", "1.5 s", "20 MB"], ["top-k", "12 ms", "1 kB"]])


def test_a_table_that_fits_has_a_line_for_each_row():
    assert TIMES._replace(right=[1]).lines() == [
        "name   time to target  bytes sent",
        "ring            1.5 s  20 MB",
        "top-k           12 ms  1 kB",
    ]


def test_heads_wrap_first():
    assert TIMES.lines(TextLayout(27)) == [
        "       time to",
        "name   target   bytes sent",
        "ring   1.5 s    20 MB",
        "top-k  12 ms    1 kB",
    ]


def test_long_cells_wrap_next_and_keep_a_setting_with_its_value():
    table = TextTable(["winner", "time"], [["DiLoCo, period 8, learning rate 0.03", "2 s"]])
    assert table.lines(TextLayout(33)) == [
        "winner                       time",
        "DiLoCo, period 8,            2 s",
        "learning rate 0.03",
    ]


def test_stacked_tables_repeat_the_keys_that_tell_the_rows_apart():
    rows = [["a", "same", "1", "x" * 17, "y" * 17], ["a", "same", "2", "x" * 17, "y" * 17]]
    lines = TextTable(["one", "two", "three", "x", "y"], rows, num_keys=3).lines(TextLayout(40))
    assert [line.split() for line in lines if line.startswith("one")] == [
        ["one", "two", "three", "x"],
        ["one", "three", "y"],
    ]


@pytest.mark.parametrize("width", [40, 60, 80])
def test_a_wide_table_fits_and_has_all_its_words(width):
    head = ["method", *(f"measure number {i}" for i in range(9))]
    rows = [[f"a method with a long name {j}", *(f"{j}{i}.5 ± 0.25 Gbit/s" for i in range(9))] for j in range(3)]
    lines = TextTable(head, rows).lines(TextLayout(width))
    assert max(map(len, lines)) <= width
    assert not Counter(" ".join(head).split()) - Counter(" ".join(lines).split())
    assert all(sum(cell in line for line in lines) == 1 for row in rows for cell in row[1:])


def test_a_path_sticks_out_instead_of_breaking():
    path = VerbatimText("my runs/" + "x" * 50)
    lines = TextTable((), [[path, "running"], ["short", "completed"]]).lines(TextLayout(40))
    assert [line.strip() for line in lines[:2]] == [path, "running"]
    assert lines[2].split() == ["short", "completed"]
    assert len(lines[2]) <= 40


def test_colour_does_not_move_the_columns():
    table = TextTable(["a", "b"], [[StyledText("ok", "good"), "1"]])
    assert table.lines(TextLayout(has_colour=True)) == ["\x1b[1ma\x1b[0m   \x1b[1mb\x1b[0m", "\x1b[32mok\x1b[0m  1"]


def test_wide_characters_do_not_move_the_columns():
    assert TextTable(["site", "time"], [["東京都", "1 s"]]).lines() == ["site    time", "東京都  1 s"]


@pytest.mark.parametrize("variable", ["COLUMNS=5", "TERM=dumb", "FORCE_COLOR=1"])
def test_cells_are_literal_in_any_environment(variable, monkeypatch):
    monkeypatch.setenv(*variable.split("="))
    assert TextTable((), [["time [s]", "[/bold] :smile:"]]).lines() == ["time [s]  [/bold] :smile:"]
