"""Arrays that numpy has saved, mapped from their files."""

from __future__ import annotations

import shutil
import tempfile
import zipfile
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from psgdsim.input_columns import cells
from psgdsim.input_columns.cells import Cells, Piece, Wanted, of_array
from psgdsim.input_columns.lines import first_bytes

if TYPE_CHECKING:
    import numpy as np

_NPY: Final = b"\x93NUMPY"
BEGINS: Final = (b"PK\x03\x04", _NPY)


def pieces(path: Path, is_wanted: Wanted) -> Iterator[Piece]:
    """Yield the rows of a `.npy` or `.npz` file."""
    arrays = map_arrays(path)
    if not arrays:
        raise ValueError(f"{path}: expected a table; got a workbook or an archive: save it as CSV")
    shapes = {name: array.shape for name, array in arrays.items() if is_wanted(name)}
    if len({shape[:1] for shape in shapes.values()}) > 1 or not all(0 < len(shape) < 3 for shape in shapes.values()):
        raise ValueError(f"{path}: expected vectors and matrices with the same number of rows; got {shapes}")
    num = 1 + cells.PIECE_NBYTES // (1 + sum(arrays[name][:1].nbytes for name in shapes))
    for first in range(0, max((shape[0] for shape in shapes.values()), default=1), num):
        columns: dict[str, Cells] = {}
        for name, array in arrays.items():
            columns |= of_array(name, array[first : first + num]) if name in shapes else [(name, ())]
        yield Piece(columns)


def map_arrays(path: Path) -> dict[str, np.ndarray]:
    """Return the array of a `.npy` file by the name `""`, or those of a `.npz` file, unpacked to temporary files.

    Raises:
        ValueError: it cannot be read; the message begins with the path.
    """
    is_single = first_bytes(path).startswith(_NPY)
    try:
        if is_single:
            return {"": _mapped(path)}
        with zipfile.ZipFile(path) as archive:
            names = [name for name in archive.namelist() if name.endswith(".npy")]
            return {name.removesuffix(".npy"): _unpacked(archive, name) for name in names}
    except (OSError, ValueError, EOFError, zipfile.BadZipFile, zlib.error) as error:
        raise ValueError(f"{path}: cannot be read as a .npy or .npz file: {error}") from None


def _unpacked(archive: zipfile.ZipFile, name: str) -> np.ndarray:
    with archive.open(name) as member, tempfile.NamedTemporaryFile() as file:
        shutil.copyfileobj(member, file)
        file.flush()
        return _mapped(Path(file.name))


def _mapped(path: Path) -> np.ndarray:
    import numpy as np

    return np.asarray(np.load(path, mmap_mode="r"))
