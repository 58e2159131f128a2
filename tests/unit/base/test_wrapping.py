"""Prose is broken at spaces, but not within what a reader takes as one thing."""

from __future__ import annotations

import pytest

from psgdsim.base.output.wrapping import wrap


@pytest.mark.parametrize(
    "whole",
    [
        "10 Gbit/s",
        "84.2 %",
        "3.45 ± 0.81 MB",
        "micro-batches",
        "`psgdsim sweep first.yaml`",
        "strategy={kind: parameter_server, sync: backup}",
        '--set topology.bandwidth="1 Gbit/s"',
        "--set compute.time=20ms",
        "/home/me/My Big Project/first.yaml",
    ],
)
def test_quantities_and_commands_are_never_split_across_lines(whole):
    text = f"here are some words and {whole} and then some more"
    for width in range(5, len(text)):
        lines = wrap(text, width)
        assert any(whole in line for line in lines), lines
        assert " ".join(lines) == text
        assert all(len(line) <= width or line == whole for line in lines), lines


@pytest.mark.parametrize(
    "command",
    [
        "psgdsim resume runs/a",
        "psgdsim explain 'my runs/a' --what-if compute.time=20ms",
        "psgdsim.what_if('runs/a', {'compute.time': '20 ms'})",
        'python -m pip install "torch>=2.6" "peft>=0.18"',
        'uv pip install --python /venv/bin/python "torch>=2.6"',
        'pipx runpip psgdsim install "torch>=2.6"',
        "pip --python /venv/bin/python install torch",
        "'/my env/bin/python' -m pip install torch",
        '& "C:/my env/python.exe" -m pip install torch',
    ],
)
def test_a_command_at_the_end_gets_a_line_of_its_own(command):
    assert wrap(f"to continue: {command}", 20, "  ") == ["to continue:", f"  {command}"]


def test_a_sentence_about_psgdsim_is_no_command():
    assert wrap("note: psgdsim has no such part", 14) == ["note: psgdsim", "has no such", "part"]
