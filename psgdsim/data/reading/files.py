"""Find and read data files, with a size limit and a sha256 check of the uncompressed content."""

from __future__ import annotations

import gzip
import hashlib
import os
import re
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from psgdsim.base.errors import DatasetError
from psgdsim.base.system.user_cache import user_cache_folder
from psgdsim.data.reading.published_splits import COMPRESSION_SUFFIX
from psgdsim.data.source import DataProvenance

DATA_DIR_VARIABLE = "PSGDSIM_DATA_DIR"

_USUAL_NBYTES = 2**26
"""Smaller files, such as all of MNIST and CIFAR-10, are read in one pass."""

_DOCUMENTATION = re.compile(
    r"(readme|licen[cs]e|copying|citation|changelog)(\.\w+)?|index|.*\.(md|rst|names|lock)|cache-.*\.arrow|~\$.*|_success|"
    r"(dataset_infos?|dataset_dict|state|dataset-metadata|datapackage|config|tokenizer(_config)?)\.json"
)


@dataclass(frozen=True)
class DataFile:
    """One file of a data set.

    Args:
        name: the name of the uncompressed file; a copy called `name.gz` is also accepted. A name with `.gz` means the
            compressed bytes.
        nbytes: the length of the uncompressed content [byte].
        sha256: the checksum of the uncompressed content, in hexadecimal.
    """

    name: str
    nbytes: int
    sha256: str

    def read(self, path: Path) -> bytes:
        """Return the uncompressed content of a copy of this file; reading stops beyond `nbytes`.

        Raises:
            DatasetError: the copy cannot be read, or has the wrong checksum.
        """
        content = read_bounded(path, self.nbytes, is_raw=self.name.endswith(".gz"))
        digest = hashlib.sha256(content).hexdigest()
        if digest != self.sha256:
            raise DatasetError(
                f"{path}: damaged, or not the right file: expected sha256 {self.sha256} of the "
                f"uncompressed content; got {digest} ({len(content)} of {self.nbytes} bytes)"
            )
        return content


def read_bounded(path: Path, limit: int, *, is_raw: bool = False) -> bytes:
    """Return a file's content of at most `limit` bytes, uncompressed if the name ends in `.gz`, unless `is_raw`.

    Raises:
        DatasetError: the file cannot be read or uncompressed, or exceeds the limit.
    """
    try:
        with gzip.open(path) if path.suffix == ".gz" and not is_raw else path.open("rb") as file:
            head_nbytes = min(limit, _USUAL_NBYTES)
            content = file.read(head_nbytes + 1)
            if len(content) <= head_nbytes:
                return content
            file.seek(limit)  # a larger file is measured before it is held in memory
            if not file.read(1):
                file.seek(0)
                return file.read()
    except (OSError, EOFError, zlib.error) as error:
        raise DatasetError(f"{path}: cannot be read: {error}") from None
    raise DatasetError(f"{path}: expected at most {limit} bytes of uncompressed content; there are more")


def is_visible(name: str) -> bool:
    """Whether a file or folder is the user's, not one that a system or a tool has left."""
    return not name.startswith(".") and name.lower() not in ("__macosx", "thumbs.db", "desktop.ini")


def is_documentation(file: Path) -> bool:
    """Whether a file holds a data set's documentation or a tool's cache, rather than samples."""
    return bool(_DOCUMENTATION.fullmatch(file.name.lower()))


def list_data_files(folder: Path, source: DataProvenance) -> list[Path]:
    """Return the user's files in and below a folder, sorted, without compressed copies; record skipped files."""
    entries, files = _walk_folder(folder), []
    names = set(map(str, entries))
    for file in entries:
        if not file.is_file():
            source.skip("cannot be read", [file])
            source.refuse(f"{file} is a broken link, or cannot be read: mend it, or move it out of {folder}")
        elif COMPRESSION_SUFFIX.search(file.name) and COMPRESSION_SUFFIX.sub("", str(file)) in names:
            source.skip("compressed copy", [file])
        else:
            files.append(file)
    return files


def _walk_folder(folder: Path) -> list[Path]:
    """Return the files and unreadable folders below a folder; a folder with several links is visited once."""
    paths: list[Path] = []
    visited = set()
    errors: list[OSError] = []
    for parent, folders, files in os.walk(folder, onerror=errors.append, followlinks=True):
        here = Path(parent)
        is_new = (real := here.resolve()) not in visited
        visited.add(real)
        visible = sorted(filter(is_visible, folders), key=lambda name: ((here / name).is_symlink(), name))
        folders[:] = visible if is_new else []
        paths += (here / name for name in files if is_new and is_visible(name))
    return sorted([*paths, *(Path(error.filename) for error in errors)])


def search_folders(dataset: str, *system: str) -> list[Path]:
    """Return where the files of a data set are looked for, in order.

    The folders are `$PSGDSIM_DATA_DIR/DATASET` (with underscores or dashes), `$PSGDSIM_DATA_DIR` itself,
    `psgdsim/DATASET` in the user's cache (`$XDG_CACHE_HOME`, by default `~/.cache`), and the system's
    folders.
    """
    folders = []
    if data_dir := os.environ.get(DATA_DIR_VARIABLE):
        root = Path(data_dir)
        folders = [root / dataset, root / dataset.replace("_", "-"), root]
    folders += filter(None, [cache_folder(dataset)])
    folders += map(Path, system)
    return list(dict.fromkeys(folders))


def cache_folder(dataset: str) -> Path | None:
    """Return a data set's folder in the user's cache, if the user has one."""
    cache = user_cache_folder()
    return None if cache is None else cache / "psgdsim" / dataset


def load_file(file: DataFile, folders: list[Path], advice: str) -> bytes:
    """Return the uncompressed content of a file, from the first folder that has a valid copy.

    Data sets share file names, so a folder may hold another set's file of that name; such a file is skipped.

    Raises:
        DatasetError: no folder has the file, or no copy is valid; the message names every place.
    """
    problems = []
    for path in _existing_copies(file.name, folders):
        try:
            return file.read(path)
        except DatasetError as error:
            problems.append(str(error))
    if not problems:
        unset = [] if os.environ.get(DATA_DIR_VARIABLE) else [f"  ${DATA_DIR_VARIABLE} (not set)"]
        names = file.name if file.name.endswith(".gz") else f"{file.name}.gz or {file.name}"
        problems = [f"no file {names}; looked in", *unset]
        problems += [f"  {folder}" for folder in folders]
    raise DatasetError("\n".join([*problems, advice]))


def _existing_copies(name: str, folders: list[Path]) -> Iterator[Path]:
    for folder in folders:
        for path in (folder / f"{name}.gz", folder / name):
            if os.path.exists(path):  # noqa: PTH110 (Path.exists raises where a folder may not be read)
                yield path
