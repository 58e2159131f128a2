"""The process of a run, recorded in the run folder so that other processes can stop the run."""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.lazy import psutil
from psgdsim.base.system import signals
from psgdsim.base.system.platforms import IS_LINUX


def describe_process() -> dict[str, Any] | None:
    """Return a unique description of this process, or None if a signal would end more than the run.

    Only the main thread can handle signals. A run in another thread belongs to a larger program.
    """
    if threading.current_thread() is not threading.main_thread():
        return None
    return {"machine": socket.gethostname(), "id": os.getpid(), "started": _start_time(os.getpid())}


def _start_time(pid: int) -> int | None:
    """Return a process's start time [10 ms], or None if the process has ended or the time is unavailable."""
    with suppress(ImportError), suppress(psutil.Error, OSError):  # a simulation can do without psutil
        origin = psutil.boot_time() if IS_LINUX else 0.0  # there, both times move when the clock is set
        process = psutil.Process(pid)
        if process.status() != psutil.STATUS_ZOMBIE:
            return round(100 * (process.create_time() - origin))
    return None


def is_running(process: Mapping[str, Any]) -> bool | None:
    """Whether a local process, as recorded by `describe_process`, still runs; None if unknown."""
    if "id" not in process:
        return None
    if process.get("started") is None:
        return bool(psutil.pid_exists(process["id"]))
    return bool(_start_time(process["id"]) == process["started"])


def request_termination(process: Mapping[str, Any]) -> None:
    """Send SIGTERM to a process from `describe_process`, only if still running: the PID may have been reused.

    Raises:
        PsgdsimError: the process is on another machine, or belongs to another user.
    """
    pid = process["id"]
    if process["machine"] != socket.gethostname():
        raise PsgdsimError(f"it runs on {process['machine']}: use this command there")
    try:
        if is_running(process):
            signals.send(pid, signals.TERMINATE)
    except ProcessLookupError:
        return
    except PermissionError:
        raise PsgdsimError(f"process {pid} belongs to another user") from None
