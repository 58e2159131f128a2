"""Memory-mapped arrays from numpy files."""

from __future__ import annotations

import contextlib
import re
import shutil
import tempfile
import zipfile
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from psgdsim.base.lazy import np
from psgdsim.base.tables import cells
from psgdsim.base.tables.cells import Cells, TableChunk, TableReadOptions, columns_from_array
from psgdsim.base.tables.lines import first_bytes

_NPY_MAGIC: Final = b"\x93NUMPY"
MAGIC_BYTES: Final = (b"PK\x03\x04", _NPY_MAGIC)

_TARGET_NAME: Final = re.compile(r"(train_?)?(y|labels?|targets?|class(es)?)(_?train)?", re.IGNORECASE)


def read_chunks(path: Path, options: TableReadOptions) -> Iterator[TableChunk]:
    """Yield the rows of a `.npy` or `.npz` file; an array called `y`, `labels` or the like is the target."""
    arrays = map_arrays(path)
    arrays = {column: arrays[name] for name, column in options.parts.items()} or arrays
    if {"indptr", "format"} <= arrays.keys() or {"row", "col", "format"} <= arrays.keys():
        raise ValueError(f"{path}: expected dense arrays; got a sparse matrix of SciPy: save it in LIBSVM's format")
    shapes = {name: array.shape for name, array in arrays.items() if options.is_wanted(name)}
    target = next(filter(_TARGET_NAME.fullmatch, shapes), None)
    if len({shape[:1] for shape in shapes.values()}) > 1 or not all(0 < len(shape) < 3 for shape in shapes.values()):
        raise ValueError(f"{path}: expected vectors and matrices with the same number of rows; got {shapes}")
    num = 1 + cells.CHUNK_NBYTES // (1 + sum(arrays[name][:1].nbytes for name in shapes))
    for first in range(0, max((shape[0] for shape in shapes.values()), default=1), num):
        columns: dict[str, Cells] = {}
        for name, array in arrays.items():
            columns |= columns_from_array(name, array[first : first + num]) if name in shapes else [(name, ())]
        yield TableChunk(columns, target=target)


def array_names(path: Path) -> list[str]:
    """Return the names in a `.npz` file; none for any other file."""
    with contextlib.suppress(zipfile.BadZipFile, OSError), zipfile.ZipFile(path) as archive:
        return [name.removesuffix(".npy") for name in archive.namelist() if name.endswith(".npy")]
    return []


def map_arrays(path: Path) -> dict[str, np.ndarray]:
    """Return a `.npy` file's array under the name `""`, or a `.npz` file's arrays, unpacked to temporary files.

    Raises:
        ValueError: the file cannot be read; the message begins with the path.
    """
    is_single = first_bytes(path).startswith(_NPY_MAGIC)
    try:
        if is_single:
            return {"": _map_npy(path)}
        with zipfile.ZipFile(path) as archive:
            names = [name for name in archive.namelist() if name.endswith(".npy")]
            return {name.removesuffix(".npy"): _map_npz_member(archive, name) for name in names}
    except (OSError, ValueError, EOFError, zipfile.BadZipFile, zlib.error) as error:
        raise ValueError(f"{path}: cannot be read as a .npy or .npz file: {error}") from None


def _map_npz_member(archive: zipfile.ZipFile, name: str) -> np.ndarray:
    """Return a member, mapped from a temporary file; `np.load` would open that again, which Windows refuses."""
    with archive.open(name) as member, tempfile.TemporaryFile() as file:
        shutil.copyfileobj(member, file)
        file.seek(0)
        if np.lib.format.read_magic(file) == (1, 0):  # later versions are only for unusual records
            shape, is_fortran, dtype = np.lib.format.read_array_header_1_0(file)
            if not dtype.hasobject:
                return np.asarray(np.memmap(file, dtype, "r", file.tell(), shape, "F" if is_fortran else "C"))
        file.seek(0)
        return np.lib.format.read_array(file)


def _map_npy(path: Path) -> np.ndarray:
    return np.asarray(np.load(path, mmap_mode="r"))
