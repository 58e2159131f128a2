"""A run speaks of a full disk only if the disk is full."""

from __future__ import annotations

import errno
import itertools
import os
import shutil
from pathlib import Path

import pytest

from psgdsim.base.output.log import messages_to
from psgdsim.runs.results import live


def said_by_a_run(folder: Path) -> list[str]:
    said: list[str] = []
    with messages_to(said.append):
        journal = live.LiveResultsWriter(folder, {})
        for stage in ("compiling", "saving"):
            journal.add_line(stage)
            journal.enter_stage(stage)
        journal.end()
    return said


def test_lines_that_a_slow_disk_delays_cause_no_warning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "monotonic", itertools.count(step=0.03).__next__)
    assert said_by_a_run(tmp_path) == []
    assert (tmp_path / "live" / "log.txt").read_text(encoding="utf-8") == "compiling\nsaving\n"


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_disk_of_unknown_size_is_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_refused: bool
) -> None:
    zeros = shutil.disk_usage(tmp_path)._replace(total=0, used=0, free=0)

    def disk_usage(_: Path) -> object:
        if is_refused:
            raise OSError(errno.ENOSYS, "no statistics")
        return zeros

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    assert said_by_a_run(tmp_path) == []
    assert (tmp_path / "live" / "log.txt").read_text(encoding="utf-8") == "compiling\nsaving\n"


@pytest.mark.parametrize(
    ("code", "why"),
    [
        (errno.ENOSPC, "no disk space for live results"),
        (errno.EIO, f"cannot write live results: {os.strerror(errno.EIO)}"),
    ],
)
def test_a_failed_write_is_reported_once_with_its_cause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int, why: str
) -> None:
    def write(*_: object) -> int:
        raise OSError(code, os.strerror(code))

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", write)
        said = said_by_a_run(tmp_path)
    assert said == [f"{tmp_path}: {why}; the run continues"]
