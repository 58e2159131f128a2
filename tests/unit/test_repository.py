"""The repository can be cloned on any system."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
REFUSED_BY_WINDOWS = re.compile(r'[<>:"|?*\\]|[. ](/|$)|(^|/)(aux|con|nul|prn|com\d|lpt\d)([./]|$)')

MAX_PATH = 160
"""Leaves 100 of Windows' 260 characters to the folder of the clone."""


@pytest.mark.skipif(not (shutil.which("git") and (ROOT / ".git").exists()), reason="needs a git clone")
def test_windows_and_macos_accept_the_name_of_every_file():
    listing = subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, encoding="utf-8")
    names = listing.lower().split("\0")
    assert [name for name in names if REFUSED_BY_WINDOWS.search(name) or len(name) > MAX_PATH] == []
    assert len(set(names)) == len(names), "two names differ only in case"
