"""Child processes that run a module with this interpreter and this module search path.

`start_module` starts one. For asyncio, ssh or a scheduler, combine `module_command` and `child_environment`.
"""

from __future__ import annotations

import contextlib
import functools
import os
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from psgdsim.base.lazy import psutil
from psgdsim.base.system import search_path, signals
from psgdsim.base.system.platforms import IS_WINDOWS

PARENT_VARIABLE: Final = "PSGDSIM_PARENT"
"""The environment variable with the parent's PID, for a child that exits with the parent."""

_CREATE_NEW_PROCESS_GROUP: Final = 0x200


def module_command(module: str, *arguments: object) -> list[str]:
    """Return the command that runs a module with this interpreter.

    Example:
        >>> module_command("psgdsim", "worker", "--connect")[1:]
        ['-m', 'psgdsim', 'worker', '--connect']
    """
    return [sys.executable, "-m", module, *map(str, arguments)]


def child_environment(variables: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return a child's environment: this process's environment, PID and search path, plus `variables`."""
    defaults = {PARENT_VARIABLE: str(os.getpid()), "PYTHONIOENCODING": "utf-8:surrogateescape", "PYTHONUNBUFFERED": "1"}
    return {**os.environ, **defaults, **search_path.child_variables(), **(variables or {})}


def start_module(
    module: str,
    *arguments: object,
    variables: Mapping[str, str] | None = None,
    prefix: Sequence[str] = (),
    **options: Any,
) -> subprocess.Popen[str]:
    """Run a module in a child process. Standard input and output are pipes of UTF-8 text by default.

    Args:
        module: the dotted module name.
        arguments: the command-line arguments.
        variables: added to `child_environment`.
        prefix: a command that starts the interpreter, such as `srun`.
        options: passed to `start`.
    """
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": child_environment(variables), **options}
    return start([*prefix, *module_command(module, *arguments)], encoding="utf-8", **options)


def start(
    command: Sequence[str], *, env: Mapping[str, str], is_detached: bool = False, **options: Any
) -> subprocess.Popen[Any]:
    """Start a process.

    Args:
        command: the program and its arguments.
        env: the environment variables.
        is_detached: whether the process leads a new process group, which Ctrl-C does not reach.
        options: passed to `subprocess.Popen`; Windows ignores `pass_fds`.
    """
    if IS_WINDOWS:
        options |= {"pass_fds": (), "creationflags": _CREATE_NEW_PROCESS_GROUP if is_detached else 0}
        command, env = _bypass_venv_launcher(command, env)
    return subprocess.Popen(command, env=env, start_new_session=is_detached, **options)  # noqa: S603 - the caller's


def _bypass_venv_launcher(command: Sequence[str], env: Mapping[str, str]) -> tuple[Sequence[str], Mapping[str, str]]:
    """Start the interpreter itself, as `multiprocessing` does: a venv's python.exe would stand between the two."""
    interpreter = getattr(sys, "_base_executable", sys.executable)
    if command[0] != sys.executable or interpreter == sys.executable:
        return command, env
    return [interpreter, *command[1:]], {**env, "__PYVENV_LAUNCHER__": sys.executable}


def send_signal(process: subprocess.Popen[Any], signum: int) -> None:
    """Send a signal to a child that is still running."""
    if process.poll() is None:
        with contextlib.suppress(OSError):  # it ends at this moment
            signals.send(process.pid, signum)


def kill_group(pid: int) -> None:
    """On Unix, kill a detached process and its process group."""
    with contextlib.suppress(OSError):
        os.killpg(pid, signals.KILL)


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process so far."""
    times = psutil.Process(pid).cpu_times()
    return float(times.user + times.system)


def after_fork(function: Callable[[], object]) -> None:
    """Call a function in each fork of this process, on a system that has forks."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)


@functools.cache
def allow_loader_processes() -> None:
    """Let a `DataLoader` start worker processes from a thread of a pool.

    In Python 3.11, such a process inherits the list of the pool's threads, tries to join itself at exit, and fails.
    """

    def forget_threads() -> None:
        getattr(sys.modules.get("concurrent.futures.thread"), "_threads_queues", {}).clear()

    after_fork(forget_threads)
