"""The list of the files that psgdsim has written into a folder, with their sizes and checksums.

Readers use the list to find damage, and writers to tell their own files from the user's. A file that is not listed
passes every check.
"""

from __future__ import annotations

import codecs
import itertools
import zlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.output.log import logger
from psgdsim.base.system import files

FILE: Final = "psgdsim-files.json"

_CHUNK_NBYTES: Final = 2**20


class DamagedFile(PsgdsimError):
    """A file of a run or a sweep is missing or has changed; the arguments are its path and the problem."""

    def __str__(self) -> str:
        path, problem = self.args
        return f"{path}: {problem}; restore the file from a copy, or repeat the run or the sweep"


class ListedFile(msgspec.Struct):
    """A file as psgdsim has written it."""

    nbytes: int
    crc32: int
    modified_ns: int


def read_list(folder: Path) -> dict[str, ListedFile | None]:
    """Return a folder's list by file name, with None for a file that is being written; empty if it is unreadable."""
    try:
        return msgspec.json.decode((folder / FILE).read_bytes(), type=dict[str, ListedFile | None])
    except (OSError, ValueError, msgspec.MsgspecError):
        return {}


def list_files(folder: Path, names: Iterable[str]) -> None:
    """Enter files into a folder's list as they are now; drop the entries of those that do not exist."""
    listed = read_list(folder)
    for name in names:
        listed.pop(name, None)
        with suppress(FileNotFoundError):
            status = (folder / name).stat()
            listed[name] = ListedFile(status.st_size, _checksum(folder / name), status.st_mtime_ns)
    _write_list(folder, listed)


def _write_list(folder: Path, listed: Mapping[str, ListedFile | None]) -> None:
    text = msgspec.json.format(msgspec.json.encode(listed, order="sorted")) + b"\n"
    write_atomically(folder / FILE, lambda file: file.write(text), is_durable=False)  # a lost list only checks less


@contextmanager
def rewriting(path: Path) -> Iterator[Path]:
    """Let a block write, replace or remove a listed file. If the file was edited, it is first renamed and so kept."""
    listed = read_list(path.parent)
    if path.exists() and _find_problem(path, listed.get(path.name)):
        _keep_changed(path)
    _write_list(path.parent, listed | {path.name: None})  # the process may be killed within the block
    try:
        yield path
    finally:
        list_files(path.parent, [path.name])


def _keep_changed(path: Path) -> None:
    copies = (path.with_stem(f"{path.stem}.changed{number}") for number in itertools.count(1))
    copy = next(copy for copy in copies if not copy.exists())
    files.replace(path, copy)
    logger.warning(f"{path} has changed since psgdsim wrote it; the changed file is now {copy}")


def check_files(folder: Path, names: Iterable[str], listed: Mapping[str, ListedFile | None]) -> None:
    """Raise `DamagedFile` for the first of some files that differs from its entry in the folder's list."""
    for name in names:
        problem = _find_problem(folder / name, listed.get(name))
        if problem and read_list(folder).get(name) == listed[name]:  # or else its writer has just replaced it
            raise DamagedFile(folder / name, problem)


def checked(path: Path) -> Path:
    """Return the path of a file that is about to be read; raise `DamagedFile` if it is missing or has changed."""
    check_files(path.parent, [path.name], read_list(path.parent))
    return path


def is_as_listed(path: Path) -> bool:
    """Whether a file is in its folder's list, and unchanged."""
    entry = read_list(path.parent).get(path.name)
    return entry is not None and _find_problem(path, entry) is None


def check_folder(folder: Path) -> None:
    """Check all listed files. As in git, a file with its listed size and time is not read."""
    listed = read_list(folder)
    check_files(folder, [name for name, entry in listed.items() if not _is_untouched(folder / name, entry)], listed)


def _is_untouched(path: Path, entry: ListedFile | None) -> bool:
    try:
        status = path.stat()
    except OSError:
        return False
    return entry is not None and (status.st_size, status.st_mtime_ns) == (entry.nbytes, entry.modified_ns)


def _find_problem(path: Path, entry: ListedFile | None) -> str | None:
    """Return how a file differs from its entry, if it does."""
    if entry is None:
        return None
    try:
        nbytes = path.stat().st_size
        if nbytes == entry.nbytes and _checksum(path) == entry.crc32:
            return None
        if nbytes >= entry.nbytes - 1 and _checksum_as_unix_text(path) == entry.crc32:
            return None
    except OSError as error:
        return f"cannot be read: {error.strerror}"
    difference = "its checksum differs" if nbytes == entry.nbytes else f"expected {entry.nbytes} bytes; got {nbytes}"
    return f"damaged, or saved by another program, according to {FILE}: {difference}"


def _checksum(path: Path) -> int:
    checksum = 0
    with path.open("rb") as file:
        while chunk := file.read(_CHUNK_NBYTES):
            checksum = zlib.crc32(chunk, checksum)
    return checksum


def _checksum_as_unix_text(path: Path) -> int:
    """Return the checksum without Windows' line endings, and without a table's byte order mark or last blank lines."""
    content = path.read_bytes().replace(b"\r\n", b"\n")
    if path.suffix == ".csv":
        content = content.removeprefix(codecs.BOM_UTF8).rstrip(b"\n") + b"\n"
    return zlib.crc32(content)


@contextmanager
def suppress_unless_damaged() -> Iterator[None]:
    """Suppress a `PsgdsimError` of an optional result; damage must not pass for a result that does not apply."""
    try:
        yield
    except DamagedFile:
        raise
    except PsgdsimError:
        return
