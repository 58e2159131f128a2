"""Advice in the caller's own terms: flags on the command line, and arguments in Python."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_VARIABLE: Final = "PSGDSIM_COMMAND_LINE"
"""Set while a command runs. It is in the environment because the command's threads and processes give advice too."""


def for_caller(command: str, python: str) -> str:
    """Return the first text if psgdsim was called as a command, and else the second.

    Example:
        >>> f"choose another {for_caller('--out', 'out=')}"
        'choose another out='
    """
    return command if _VARIABLE in os.environ else python


def setting_advice(key: str, value: str) -> str:
    """Return how the caller changes a key of a scenario; the value is YAML.

    Example:
        >>> setting_advice("trace", "full")
        'overrides="trace=full"'
    """
    return for_caller(f"--set {key}={value}", f'overrides="{key}={value}"')


def for_real_mode() -> str:
    """Return how the caller asks for real mode."""
    return for_caller("--mode real", 'mode="real"')


def for_simulation() -> str:
    """Return how the caller asks for a simulation."""
    return for_caller("--mode sim", 'mode="sim"')


@contextmanager
def on_the_command_line() -> Iterator[None]:
    """Let advice name flags for the duration of a block."""
    is_nested = _VARIABLE in os.environ
    os.environ[_VARIABLE] = "1"
    try:
        yield
    finally:
        if not is_nested:
            os.environ.pop(_VARIABLE, None)
