"""Advice in the caller's own terms: flags on the command line, and arguments in Python."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_CLI_ENV_VAR: Final = "PSGDSIM_COMMAND_LINE"
"""Set while a command runs; in the environment, as the command's threads and processes give advice too."""


def is_command_line() -> bool:
    """Return whether psgdsim was called as a command."""
    return _CLI_ENV_VAR in os.environ


def cli_or_python(command: str, python: str) -> str:
    """Return the first text if psgdsim was called as a command, and else the second.

    Example:
        >>> f"choose another {cli_or_python('--out', 'out=')}"
        'choose another out='
    """
    return command if is_command_line() else python


def setting_advice(key: str, value: str) -> str:
    """Return how the caller changes a key of a scenario; the value is YAML.

    Example:
        >>> setting_advice("trace", "full")
        'overrides="trace=full"'
    """
    return cli_or_python(f"--set {key}={value}", f'overrides="{key}={value}"')


def real_mode_advice() -> str:
    """Return how the caller asks for real mode."""
    return cli_or_python("--mode real", 'mode="real"')


def sim_mode_advice() -> str:
    """Return how the caller asks for a simulation."""
    return cli_or_python("--mode sim", 'mode="sim"')


@contextmanager
def cli_wording() -> Iterator[None]:
    """Let advice name flags for the duration of a block."""
    is_nested = is_command_line()
    os.environ[_CLI_ENV_VAR] = "1"
    try:
        yield
    finally:
        if not is_nested:
            os.environ.pop(_CLI_ENV_VAR, None)
