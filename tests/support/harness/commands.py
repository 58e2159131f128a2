"""Run a command in the test's own process."""

from __future__ import annotations

import shlex

import pytest

from psgdsim.cli import main


def exit_code(arguments: str) -> object:
    """Run `psgdsim` with some arguments, and return its exit code."""
    with pytest.raises(SystemExit) as ended:
        main(shlex.split(arguments))
    return ended.value.code
