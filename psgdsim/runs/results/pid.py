"""The process of a run, recorded in its folder so that other processes can stop it."""

from __future__ import annotations

import os
import platform
import signal
import socket
import sys
import threading
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from psgdsim.base.errors import PsgdsimError


def this_process() -> dict[str, Any] | None:
    """Return a unique description of this process, or None if a signal would end more than the run.

    Only the main thread can handle signals. A run in another thread belongs to a larger program.
    """
    if threading.current_thread() is not threading.main_thread():
        return None
    return {"machine": socket.gethostname(), "id": os.getpid(), "started": _start_time(os.getpid())}


def _start_time(pid: int) -> int | None:
    """Return a process's start time in clock ticks, or None if it has ended or the time is unavailable."""
    with suppress(OSError):
        status = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
        return None if status[0] == "Z" else int(status[19])
    return None


def is_running(process: Mapping[str, Any]) -> bool | None:
    """Whether a process of this machine, as `this_process` described it, still runs; None if that is not known."""
    if "id" not in process or sys.platform == "win32":  # on Windows every signal ends the process
        return None
    if process.get("started") is not None:
        return bool(_start_time(process["id"]) == process["started"])
    try:
        os.kill(process["id"], 0)
    except OSError as error:
        return not isinstance(error, ProcessLookupError)
    return True


def ask_to_end(process: Mapping[str, Any]) -> None:
    """Send SIGTERM to a process that `this_process` described, unless it has ended: its PID may have been reused.

    Raises:
        PsgdsimError: it is on another machine, or belongs to another user.
    """
    pid = process["id"]
    if process["machine"] != socket.gethostname():
        raise PsgdsimError(f"it runs on {process['machine']}: use this command there")
    if platform.system() == "Windows":
        raise PsgdsimError("Windows cannot ask a process to end: press Ctrl-C in its terminal")
    try:
        handle = os.pidfd_open(pid) if hasattr(os, "pidfd_open") else None  # safe against PID reuse
        try:
            if _start_time(pid) != process["started"]:
                return
            if handle is None:
                os.kill(pid, signal.SIGTERM)
            else:
                signal.pidfd_send_signal(handle, signal.SIGTERM)
        finally:
            if handle is not None:
                os.close(handle)
    except ProcessLookupError:
        return
    except PermissionError:
        raise PsgdsimError(f"process {pid} belongs to another user") from None
