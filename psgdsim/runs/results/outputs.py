"""Write a single file, such as a report or a plot, without replacing one of the user."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from psgdsim.base.errors import PsgdsimError, explain_os_error
from psgdsim.base.io import file_list
from psgdsim.core import run_checkpoints
from psgdsim.runs.migrate.folders import unlisted_files
from psgdsim.runs.results import backup, write_text
from psgdsim.runs.results.recovery import holds_run

SIGNATURE: Final = "written by psgdsim"
"""The text in the metadata of reports and plots."""

_HEAD_NBYTES: Final = 2048


def check_output(file: str | os.PathLike[str], inputs: Iterable[Path] = (), signature: str = SIGNATURE) -> None:
    """Refuse an output that is an input, belongs to a run or a sweep, or would replace a file of the user.

    Args:
        file: the output.
        inputs: the files that the command reads.
        signature: a regular expression for the beginning of the command's earlier outputs, which it may replace.
    """
    refuse_input(file, inputs)
    with explain_os_error(f"{file}: cannot be written"):
        if _is_result(Path(os.path.realpath(file))):
            raise PsgdsimError(f"{file}: expected a file of its own for the output; got a file of a run or a sweep")
        if not is_replaceable(Path(file), signature):
            raise PsgdsimError(f"{file}: exists, and may be your own file; remove it, or give the output another name")


def write_output(path: Path, text: str) -> None:
    """Write an output atomically, and through a link. A pipe or a device is written to: a rename would remove it."""
    if path.exists() and not path.is_file():
        path.write_bytes(text.encode())
    else:
        write_text(Path(os.path.realpath(path)), text)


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


def is_replaceable(path: Path, signature: str = SIGNATURE) -> bool:
    """Whether nothing of the user is lost by writing a file: it is new or empty, or has psgdsim's signature."""
    if not path.is_file():
        return True
    with path.open("rb") as file:
        content = file.read(None if path.suffix.lower() == ".pdf" else _HEAD_NBYTES)  # a PDF's metadata comes last
    return not content or re.search(signature.encode(), content) is not None
