"""The commands on a terminal of 80 columns and in a pipe: widths, whole words, and colour."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import typer

from psgdsim.cli import main, verify
from psgdsim.cli.app import app
from psgdsim.cli.verify.checks import at_most

ESCAPE = re.compile(r"\x1b\[[\d;?]*[a-zA-Z]")

SIZED = """\
name: sized
world_size: 4
model: {kind: sized, parameters: 1000000}
batch_size: 8
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce, algorithm: ring}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 50 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms}
max_steps: 3
"""

OTHER = "--set 'strategy={kind: streaming_diloco, period: 3}' --set topology.bandwidth=1Gbit/s --set world_size=6"


def call(command: str) -> None:
    with contextlib.suppress(SystemExit):
        main(shlex.split(command))


def on_a_terminal(command: str, width: int = 80) -> str:
    """Return what a command writes to a terminal, without the lines of progress that it has erased."""
    termios = pytest.importorskip("termios", reason="needs Unix: pseudo-terminals")
    screen, device = os.openpty()
    termios.tcsetwinsize(device, (24, width))
    with ThreadPoolExecutor(1) as pool:
        written = pool.submit(_read, screen)
        with (
            os.fdopen(device, "w", encoding="utf-8") as stream,
            contextlib.redirect_stdout(stream),
            contextlib.redirect_stderr(stream),
        ):
            call(command)
    return "\n".join(line.rpartition("\x1b[2K")[2] for line in written.result().split("\r\n"))


def _read(screen: int) -> str:
    data = b""
    with contextlib.suppress(OSError):  # Linux's answer once the other end is closed
        while chunk := os.read(screen, 4096):
            data += chunk
    os.close(screen)
    return data.decode()


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("terminal")
    (folder / "s.yaml").write_text(SIZED)
    with contextlib.chdir(folder):
        call("run s.yaml --out runs/a")
        call(f"run s.yaml --out runs/b {OTHER}")
    return folder


@pytest.fixture(autouse=True)
def _with_colour(folder, monkeypatch):
    monkeypatch.chdir(folder)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "80")  # the help asks the real terminal
    monkeypatch.delenv("NO_COLOR", raising=False)


@pytest.mark.parametrize(
    ("command", "word"),
    [
        ("status runs/b", "streaming_diloco"),
        ("status runs", "completed"),
        ("compare runs/a runs/b", "utilisation"),
        ("compare runs/a runs/b --wide", "busiest"),
        ("explain runs/a", "dominated"),
        ("explain runs/a --what-if topology.latency=1s", "latency"),
        ("estimate 1B --sites 2 --gpus 1 --tokens 1T --method ddp --method diloco --out e", "break-even"),
        ("show topology s.yaml --out t.svg", "switch"),
        ("codecs bench --dim 64 --codec '{kind: error_feedback, codec: {kind: top_k, ratio: 0.1}}'", "faster"),
        ("check s.yaml --set strategy.nothing=1", "unknown"),
    ],
)
def test_a_command_fits_80_columns(command, word):
    text = ESCAPE.sub("", on_a_terminal(command))
    assert word in text
    assert [line for line in text.splitlines() if len(line) > 80] == []


def test_a_failed_check_is_red_and_fits_with_its_source(monkeypatch):
    check = at_most("k_batch_async heterogeneous N=8 K=4, staleness", 0.123456789, 0.234567891, "arXiv 1803.01113")
    monkeypatch.setattr(verify, "run_checks", lambda *_: iter([check]))
    text = on_a_terminal("verify")
    assert "\x1b[1;31mFAIL\x1b[0m" in text
    assert "[1]  arXiv 1803.01113" in text
    assert max(map(len, ESCAPE.sub("", text).splitlines())) <= 80


def test_tables_fit_80_columns_in_a_pipe_and_use_a_wider_terminal(capsys):
    call("compare runs/a runs/b --wide")
    piped = capsys.readouterr().out
    assert "\x1b" not in piped
    assert max(map(len, piped.splitlines())) <= 80
    assert max(map(len, ESCAPE.sub("", on_a_terminal("compare runs/a runs/b --wide", 200)).splitlines())) > 120


def test_prose_is_one_line_in_a_pipe_and_has_the_same_words_on_a_terminal(capsys):
    call("explain runs/a")
    piped = capsys.readouterr().out
    assert len(piped.splitlines()[-1]) > 80
    assert ESCAPE.sub("", on_a_terminal("explain runs/a")).split() == piped.split()


def test_a_quoted_line_keeps_its_caret(capsys):
    Path("wrong.yaml").write_text(SIZED.replace("latency: 50 us", "latency: 50 us, multicast: wrong"))
    call("check wrong.yaml")
    quoted = [line for line in capsys.readouterr().err.splitlines() if line.startswith("    ")]
    assert quoted[-1].endswith("^")
    assert "\n".join(quoted) in on_a_terminal("check wrong.yaml", 40)


def test_colour_marks_the_status_the_next_command_and_errors():
    text = on_a_terminal("status runs/a")
    assert "\x1b[32mcompleted\x1b[0m" in text
    assert "\x1b[1mpsgdsim explain runs/a\x1b[0m" in text
    assert on_a_terminal("status nothing").startswith("\x1b[1;31mnothing\x1b[0m: ")


def test_a_runs_warning_has_a_colour():
    text = on_a_terminal("run s.yaml --out warned --set codec_rate=1GB/s")
    assert re.search(r"\x1b\[35m.*codec_rate", text)


@pytest.mark.parametrize(("name", "value"), [("NO_COLOR", "1"), ("TERM", "dumb")])
@pytest.mark.parametrize("command", ["status runs/a", "compare runs/a runs/b", "status nothing"])
def test_a_terminal_can_refuse_colour(monkeypatch, name, value, command):
    coloured = on_a_terminal(command)
    monkeypatch.setenv(name, value)
    assert on_a_terminal(command) == ESCAPE.sub("", coloured) != coloured


def test_every_help_fits_and_breaks_no_word(capsys):
    command = typer.main.get_command(app)
    for name in ["", *command.commands, "show topology", "codecs bench"]:
        command.main([*name.split(), "--help"], "psgdsim", standalone_mode=False)
        text = capsys.readouterr().out
        assert [line for line in text.splitlines() if len(line) > 80 or re.search(r"\w-$", line)] == [], name
        assert not re.search(r"\|\w*\n +\w*[\]|]", text), name  # a list of choices that is cut within a word
