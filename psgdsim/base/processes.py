"""Child processes that run a module with this interpreter and this module search path.

`start_module` starts one. For asyncio, ssh or a scheduler, combine `module_command` and `child_environment`.
"""

from __future__ import annotations

import functools
import os
import subprocess
import sys
import sysconfig
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, TextIO

PARENT_VARIABLE: Final = "PSGDSIM_PARENT"
"""The environment variable with the id of the parent, for a child that ends when its parent does."""


def module_command(module: str, *arguments: object) -> list[str]:
    """Return the command that runs a module with this interpreter.

    Example:
        >>> module_command("psgdsim", "worker", "--connect")[1:]
        ['-m', 'psgdsim', 'worker', '--connect']
    """
    return [sys.executable, "-m", module, *map(str, arguments)]


def python_path() -> str:
    """Return the `PYTHONPATH` with which a child finds the same modules as this process, including plugins."""
    places = sysconfig.get_paths()
    interpreter = tuple(places[name] for name in ("stdlib", "platstdlib", "purelib", "platlib"))
    return os.pathsep.join(path or str(Path.cwd()) for path in sys.path if not path.startswith(interpreter))


def child_environment(variables: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the environment of a child: that of this process, its id and search path, and further variables."""
    own = {PARENT_VARIABLE: str(os.getpid()), "PYTHONPATH": python_path(), "PYTHONUNBUFFERED": "1"}
    return {**os.environ, **own, **(variables or {})}


def start_module(
    module: str,
    *arguments: object,
    variables: Mapping[str, str] | None = None,
    prefix: Sequence[str] = (),
    **options: Any,
) -> subprocess.Popen[str]:
    """Run a module in a child process. Its standard input and output are pipes of UTF-8 text by default.

    Args:
        module: its dotted name.
        arguments: its command-line arguments.
        variables: added to `child_environment`.
        prefix: a command that starts the interpreter, such as `srun`.
        options: passed to `subprocess.Popen`.
    """
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": child_environment(variables), **options}
    return subprocess.Popen([*prefix, *module_command(module, *arguments)], encoding="utf-8", **options)  # noqa: S603 - this interpreter


def reserve_stdout() -> TextIO:
    """In a child, return the line-buffered pipe to the parent; anything printed from now on goes to standard error."""
    pipe = os.fdopen(os.dup(1), "w", encoding="utf-8", buffering=1)
    os.dup2(2, 1)
    return pipe


@functools.cache
def allow_loader_processes() -> None:
    """Let a `DataLoader` start its processes from a thread of a pool.

    In Python 3.11, such a process inherits the list of the pool's threads, tries to join itself at exit, and fails.
    """

    def forget_threads() -> None:
        getattr(sys.modules.get("concurrent.futures.thread"), "_threads_queues", {}).clear()

    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=forget_threads)
