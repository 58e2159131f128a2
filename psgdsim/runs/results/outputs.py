"""Decide whether a command may write a single file, such as a report or a plot."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from psgdsim.base.errors import PsgdsimError, explain_os_error
from psgdsim.base.io import file_list
from psgdsim.compat.folders import unlisted_files
from psgdsim.core import run_checkpoints
from psgdsim.runs.results import backup
from psgdsim.runs.results.recovery import holds_run

SIGNATURE: Final = "written by psgdsim"
"""The text in the metadata of reports and plots."""

_HEAD_NBYTES: Final = 2048


def check_output(file: str | os.PathLike[str], inputs: Iterable[Path] = ()) -> None:
    """Refuse a file that the user has named as an output, if it is an input or belongs to a run or a sweep."""
    refuse_input(file, inputs)
    if _is_result(Path(os.path.realpath(file))):
        raise PsgdsimError(f"{file}: expected a file of its own for the output; got a file of a run or a sweep")


def refuse_input(file: str | os.PathLike[str], inputs: Iterable[Path]) -> None:
    """Refuse to write one of a command's inputs."""
    if os.path.realpath(file) in map(os.path.realpath, inputs):
        raise PsgdsimError(f"{file}: the command would replace its own input; choose another place for the output")


def _is_result(path: Path) -> bool:
    folder = path.parent
    if path.name in (file_list.FILE, *file_list.read_list(folder), *unlisted_files(folder)):
        return True
    run_names = (*backup.RESULT_FILES, run_checkpoints.FOLDER)
    return any(place.name in run_names and holds_run(place.parent) for place in (path, folder))


def default_output(name: str) -> Path:
    """Return the file for a report or a plot that the user has not named; refuse to replace a file of the user."""
    with explain_os_error(f"{name}: cannot be written"):
        if not is_replaceable(Path(name)):
            raise PsgdsimError(f"{name}: exists, and may be your own file; remove it, or name the output with --out")
    return Path(name)


def is_replaceable(path: Path) -> bool:
    """Whether a report or a plot does not exist yet, or has the `SIGNATURE`."""
    try:
        with path.open("rb") as file:
            return SIGNATURE.encode() in file.read(_HEAD_NBYTES)
    except (FileNotFoundError, NotADirectoryError):
        return True
