"""Cache large parsed tables, keyed by the fingerprint of the files and of the request."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import json
import time
import zlib
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from psgdsim.base import tables
from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.lazy import np
from psgdsim.base.system.files import HAS_CHANGE_TIME
from psgdsim.base.xla.jit import compile_cache_root

MIN_NBYTES: Final = 2**22
"""Files that are smaller than this together are parsed anew each time."""

MAX_TABLES_NBYTES: Final = 8 * 2**30
"""The maximum total size of cached tables; the least recently used are evicted first [byte]."""

MAX_RESULTS_NBYTES: Final = 16 * 2**20
"""The size of all cached checksums and statistics; the oldest are removed first [byte]."""

MIN_AGE: Final = 3.0
"""A file that changed more recently may change again without new timestamps; FAT counts in steps of 2 s [s]."""


def entry_path(files: Iterable[Path], request: object, *, min_nbytes: int | None = None) -> Path | None:
    """Return where a table is or would be cached; None for a small table, or if there is no cache.

    Args:
        files: all files that may be read.
        request: everything else that affects the result; hashed by `repr`.
        min_nbytes: the size below which files are small; None for `MIN_NBYTES` [byte].
    """
    folder, files = compile_cache_root(), list(files)
    threshold = MIN_NBYTES if min_nbytes is None else min_nbytes
    if folder is None or sum(file.stat().st_size for file in files) < threshold:
        return None
    return folder / "tables" / f"{_hash_key([request, *map(_file_fingerprint, files)])}.table"


def _hash_key(key: object) -> str:
    return hashlib.sha256(ascii(key).encode() + _reader_source_code()).hexdigest()


def _file_fingerprint(file: Path) -> Any:
    """Return the checksums of a file, without rereading if the file system shows no change."""
    stat = file.stat()
    # Any write sets `st_ctime`, even one that restores `st_mtime`; but on Windows it is the time of creation.
    if not HAS_CHANGE_TIME or time.time() - max(stat.st_ctime, stat.st_mtime) < MIN_AGE:
        return _block_checksums(file)
    key = file.absolute(), stat.st_dev, stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns
    return get_or_compute(key, lambda: _block_checksums(file))


def _block_checksums(file: Path) -> list[int]:
    """Return a CRC-32 of each block of a file; SHA-256 may take as long as parsing the file."""
    with file.open("rb") as stream:
        return [*map(zlib.crc32, iter(lambda: stream.read(2**20), b"")), stream.tell()]


@functools.cache
def _reader_source_code() -> bytes:
    """Return the source of the readers, so that no other version's result is used."""
    here = Path(__file__).parent
    folders = (Path(tables.__file__).parent, here, here.with_name("tabular"))
    files = [file for folder in folders for file in folder.glob("*.py")]
    return b"".join(file.read_bytes() for file in sorted(files))


def load(entry: Path) -> tuple[np.ndarray, dict[str, Any]] | None:
    """Return the mapped matrix and the metadata that `save` was given; None if the entry is missing or damaged."""
    try:
        with entry.open("rb") as file:
            shape, dtype, metadata = json.loads(file.readline())
            matrix = np.asarray(np.memmap(file, dtype, "r", file.tell(), tuple(shape)))
    except (OSError, ValueError, TypeError):
        return None
    with contextlib.suppress(OSError):
        entry.touch()
    return matrix, metadata


def save(entry: Path, matrix: np.ndarray, metadata: Mapping[str, Any]) -> None:
    """Store a table as a line of JSON followed by the rows, unless there is no room."""
    if not 0 < matrix.nbytes <= MAX_TABLES_NBYTES:
        return
    line = json.dumps([matrix.shape, matrix.dtype.str, metadata]).encode()
    line += b" " * (-(len(line) + 1) % 64) + b"\n"  # aligns the rows
    with contextlib.suppress(OSError):
        entry.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        _evict_oldest(entry, MAX_TABLES_NBYTES - matrix.nbytes)
        write_atomically(entry, lambda file: file.writelines([line, matrix.data]), is_durable=False, is_private=True)


def get_or_compute(key: object, compute: Callable[[], Any]) -> Any:
    """Return a small JSON-compatible result cached under `repr(key)`; compute and store on a cache miss."""
    if (folder := compile_cache_root()) is None:
        return compute()
    path = folder / "table_notes" / f"{_hash_key(key)}.json"
    with contextlib.suppress(OSError, ValueError):
        return json.loads(path.read_bytes())
    result = compute()
    with contextlib.suppress(OSError):
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        _evict_oldest(path, MAX_RESULTS_NBYTES)
        write_atomically(path, lambda file: file.write(json.dumps(result).encode()), is_durable=False, is_private=True)
    return result


def _evict_oldest(new_file: Path, nbytes: int) -> None:
    """Remove the oldest files of the same kind as `new_file`, until the rest fit in `nbytes`."""
    entries = new_file.parent.glob("[0-9a-f]" * 64 + new_file.suffix)
    for entry in sorted(entries, key=lambda file: -file.stat().st_mtime):
        nbytes -= entry.stat().st_size
        if nbytes < 0:
            entry.unlink(missing_ok=True)
