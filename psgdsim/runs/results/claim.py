"""Claim a folder: only one command writes it at a time, and none replaces the user's files in it."""

from __future__ import annotations

import json
import os
import socket
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import takewhile
from pathlib import Path
from typing import Final, TextIO

from psgdsim.base.errors import PsgdsimError, explain_os_error
from psgdsim.base.io import file_list
from psgdsim.base.output.log import logger
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.system import files
from psgdsim.base.system.locks import try_lock
from psgdsim.base.system.pid import describe_process
from psgdsim.runs.migrate.folders import keep_copies, unlisted_files
from psgdsim.runs.results import liveness

LOCK_FILE: Final = ".psgdsim-lock"
"""The file that names the process that has claimed a folder."""

OUTDATED_FOLDER: Final = "outdated"
"""The subfolder that keeps what a command has computed again; readers of a sweep look only one level deep."""

RELEASE_TIMEOUT: Final = 1.0
"""How long to wait for a command that may be about to end [s]."""

ORPHAN_TIMEOUT: Final = 10.0
"""How long to wait for the workers of a killed command, which share its lock [s]."""


@contextmanager
def claim_folder(folder: Path, own_files: Iterable[str] = ()) -> Iterator[TextIO]:
    """Create and lock a folder for a block, and yield the lock file; remove a new folder that stays empty.

    Args:
        folder: the folder that a command is going to write.
        own_files: patterns for the files that the command writes with `file_list.rewriting`.

    Raises:
        PsgdsimError: another command has claimed the folder, or one of `own_files` was not written by psgdsim.
    """
    place = folder.absolute()  # the user's code may change the working folder
    created = list(takewhile(lambda path: not os.path.lexists(path), [place, *place.parents]))
    try:
        with _locked(folder) as lock:
            with explain_os_error(f"cannot write to {folder}"):
                _refuse_foreign_files(folder, own_files)
            yield lock
    finally:
        for path in created:
            with suppress(OSError):
                path.rmdir()


def is_claimed(folder: Path) -> bool:
    """Whether a command is writing a folder."""
    return liveness.is_alive(folder / LOCK_FILE)


def _refuse_foreign_files(folder: Path, own_files: Iterable[str]) -> None:
    found = {path.name for pattern in own_files for path in folder.glob(pattern)}
    unlisted = found.difference(file_list.read_list(folder))
    others = unlisted.difference(unlisted_files(folder))
    if foreign := sorted(name for name in others if not _is_empty_file(folder / name)):
        advice = f"rename it, or choose another {cli_or_python('--out', 'out=')}"
        raise PsgdsimError(f"{folder / foreign[0]}: psgdsim has not written this file, and would replace it; {advice}")
    if unlisted:
        keep_copies([folder / name for name in unlisted - others], folder / OUTDATED_FOLDER)
        file_list.list_files(folder, unlisted)


def _is_empty_file(path: Path) -> bool:
    return path.is_file() and path.stat().st_size == 0


@contextmanager
def _locked(folder: Path) -> Iterator[TextIO]:
    path = (folder / LOCK_FILE).absolute()
    with explain_os_error(f"cannot write to {folder}"):
        file = _open_locked(folder, path)
    heartbeat = liveness.FileHeartbeat(path)
    try:
        with explain_os_error(f"cannot write to {folder}"):
            file.truncate(0)
            os.write(file.fileno(), json.dumps(describe_process() or {"machine": socket.gethostname()}).encode())
        yield file
    finally:
        heartbeat.stop()
        if not files.CAN_RENAME_OPEN:  # Windows removes no open file, and so none that the next command has locked
            file.truncate(0)
            file.close()
        with suppress(OSError):
            before = folder.stat()
            path.unlink()
            os.utime(folder, ns=(before.st_atime_ns, before.st_mtime_ns))  # a private run hides when it ended
        file.close()


def _open_locked(folder: Path, path: Path) -> TextIO:
    """Open and lock a folder's lock file; try again if the last holder has removed the file meanwhile."""
    while True:
        folder.mkdir(parents=True, exist_ok=True)
        file = path.open("a", encoding="utf-8")
        try:
            _wait_for_lock(file, folder)
            with suppress(FileNotFoundError):
                if os.path.samestat(os.fstat(file.fileno()), path.stat()):
                    return file
        except BaseException:
            file.close()
            raise
        file.close()


def _wait_for_lock(file: TextIO, folder: Path) -> None:
    path, started = folder / LOCK_FILE, time.monotonic()
    in_use = PsgdsimError(f"{folder}: another command is still running in this folder; wait for it, or choose another")
    while (is_ours := try_lock(file)) is False:
        timeout = RELEASE_TIMEOUT if liveness.seems_alive(path, has_locks=False) else ORPHAN_TIMEOUT
        if time.monotonic() - started > timeout:
            raise in_use
        time.sleep(0.05)
    if liveness.seems_alive(path, has_locks=bool(is_ours)):  # the lock of another machine may not be visible
        logger.info(f"{folder}: waiting up to {liveness.HEARTBEAT_TIMEOUT:g} s for a heartbeat of its last command")
        if not liveness.confirm_dead(path, has_locks=bool(is_ours)):
            raise in_use
