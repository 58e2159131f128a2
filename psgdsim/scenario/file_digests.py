"""Decide whether two copies of an input have the same files: then and now, or here and on another machine.

`reading.inputs` lists the files of each input. A run's fingerprint stores the files' `content_hash`. Machines exchange
`file_digests`, so that a message can name the file that differs.
"""

from __future__ import annotations

import glob
import hashlib
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Final

from psgdsim.base.system.files import HAS_CHANGE_TIME
from psgdsim.data.reading.cache import get_or_compute
from psgdsim.data.reading.files import is_visible

MIN_CACHED_NBYTES: Final = 2**26
"""The hash of a larger file is kept in the user's cache, as every starting rank needs the hash [byte]."""

SETTLE_SECONDS: Final = 2.0
"""Seconds after which another change to a file is sure to change its time stamps, on any file system."""

MAX_FILES: Final = 2000
"""The most files that are listed one by one, so that the digests fit into a message; other inputs count as a whole."""

DIGEST_LENGTH: Final = 16

_RESULT_MARKERS: Final = frozenset({"fingerprint.json", "link_series.csv", "sweep.csv"})
"""Files that mark a folder as results rather than input, even inside the data folder."""

FilesByName = Mapping[str, Path]
"""The files of one input, by name within the input."""


def name_input_files(text: str, files: Sequence[Path]) -> FilesByName:
    """Return the files of the input that a scenario calls `text`."""
    return {"" if file == Path(text) else file.name: file for file in files}


def find_files(text: str) -> FilesByName:
    """Return the regular files at a path or pattern. Pipes are excluded because they can be read only once."""
    path = os.path.expanduser(text)  # noqa: PTH111 - likewise
    if os.path.isdir(path):  # noqa: PTH112 - likewise
        return {file.relative_to(path).as_posix(): file for file in _walk_files(Path(path))}
    if os.path.isfile(path):  # noqa: PTH113 - likewise
        return {"": Path(path)}
    matches = [] if "\0" in path else map(Path, glob.glob(path))  # noqa: PTH207 - the pattern may be absolute
    return {file.name: file for file in matches if file.is_file()}


def _walk_files(top: Path) -> Iterator[Path]:
    seen = set[Path]()
    for folder, below, names in os.walk(top, followlinks=True):
        place = Path(folder).resolve()
        if place in seen or (seen and _RESULT_MARKERS.intersection(names)):
            below.clear()
            continue
        seen.add(place)
        below[:] = sorted(name for name in below if is_visible(name) and name != "__pycache__")
        yield from filter(Path.is_file, (Path(folder, name) for name in names if is_visible(name)))


def _sha256(file: Path) -> str:
    """Return the SHA-256 of a file."""
    with file.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()


def content_hash(files: FilesByName) -> str:
    """Return a hash of the names and the content of an input's files."""
    digest = hashlib.sha256()
    for name, file in sorted(files.items()):
        digest.update(os.fsencode(f"{name}\0{file_hash(file)}\0"))
    return digest.hexdigest()


def has_changed(stored: Mapping[str, str], name: str, digest: str) -> bool:
    """Return whether the latest stored hash of an input differs from `digest`; resuming appends `+HASH`."""
    return name in stored and stored[name].rpartition("+")[2] != digest


def file_digests(inputs: Mapping[str, FilesByName]) -> dict[str, dict[str, str]]:
    """Return a short digest of each file of each input; an input hashed as a whole has one unnamed digest."""
    return {name: _input_digests(files, MAX_FILES // len(inputs)) for name, files in inputs.items()}


def _input_digests(files: FilesByName, max_files: int) -> dict[str, str]:
    if len(files) > max_files or not all(name.isprintable() for name in files):
        return {"": content_hash(files)[:DIGEST_LENGTH]}
    return {name: file_hash(file)[:DIGEST_LENGTH] for name, file in files.items()}


def file_hash(file: Path) -> str:
    """Return the SHA-256 of a file, empty if unreadable; an unchanged file is not read again."""
    try:
        status = file.stat()
        is_settled = time.time() - max(status.st_mtime, status.st_ctime) > SETTLE_SECONDS
        if not is_settled:
            return _sha256(file)
        stamp = status.st_ino, status.st_mtime_ns, status.st_ctime_ns
        return _cached_hash(file.absolute(), status.st_size, stamp)
    except OSError:
        return ""


@lru_cache(maxsize=2**16)
def _cached_hash(file: Path, nbytes: int, stamp: tuple[int, ...]) -> str:
    if nbytes < MIN_CACHED_NBYTES or not HAS_CHANGE_TIME:
        return _sha256(file)
    return str(get_or_compute(("sha256", file, nbytes, stamp), lambda: _sha256(file)))
