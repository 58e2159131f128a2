"""Tables in files of Parquet or Arrow, as pandas and Hugging Face's `datasets` save them."""

from __future__ import annotations

import itertools
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from psgdsim.input_columns import cells
from psgdsim.input_columns.cells import Cells, Piece, Wanted, of_values
from psgdsim.input_columns.lines import first_bytes

_PARQUET: Final = b"PAR1"
_FEATHER: Final = b"ARROW1"
BEGINS: Final = (_PARQUET, _FEATHER, b"\xff\xff\xff\xff")


def pieces(path: Path, is_wanted: Wanted) -> Iterator[Piece]:
    """Yield the rows of a file, or of a folder's `arrow_files`, without the index of pandas."""
    for batch in _batches(path):
        num = 1 + len(batch) * cells.PIECE_NBYTES // (1 + batch.nbytes)
        for first in range(0, len(batch), num):
            columns: dict[str, Cells] = {}
            for name, column in zip(batch.schema.names, batch.slice(first, num).columns, strict=True):
                if not name.startswith("__index_level_"):
                    columns |= _of_column(name, column) if is_wanted(name) else [(name, ())]
            yield Piece(columns)


def _of_column(name: str, column: Any) -> Iterator[tuple[str, Cells]]:
    from pyarrow import types

    kinds = types.is_integer, types.is_floating, types.is_boolean, types.is_decimal, types.is_null
    held = column.type.value_type if types.is_dictionary(column.type) else column.type
    if any(is_kind(held) for is_kind in kinds):
        yield name, column.cast("float64", safe=False).to_numpy(zero_copy_only=False)
    elif types.is_nested(held):
        yield from of_values(name, column.to_numpy(zero_copy_only=False).tolist())
    else:
        yield name, ["" if value is None else str(value) for value in column.to_pylist()]


def arrow_files(folder: Path) -> list[Path]:
    """Return the files of Arrow or Parquet in a folder, but not what `datasets` caches there."""
    files = sorted(folder.glob("*.arrow")) or sorted(folder.glob("*.parquet"))
    return [file for file in files if not file.name.startswith(("cache-", "."))]


def map_table(folder: Path) -> Any:
    """Return a folder's `arrow_files` as a table of pyarrow, mapped; Parquet is unpacked to a temporary file.

    Raises:
        ValueError: they cannot be read; the message begins with the path.
    """
    batches = _batches(folder)
    if (first := next(batches, None)) is None:
        raise ValueError(f"{folder}: expected some rows; there are none")
    import pyarrow

    try:
        if arrow_files(folder)[0].suffix == ".arrow":
            return pyarrow.Table.from_batches([first, *batches])
        with tempfile.NamedTemporaryFile() as file:
            with pyarrow.ipc.new_stream(file.name, first.schema) as writer:
                for batch in itertools.chain([first], batches):
                    writer.write_batch(batch)
            return pyarrow.ipc.open_stream(pyarrow.memory_map(file.name)).read_all()
    except (pyarrow.ArrowException, OSError) as error:
        raise ValueError(f"{folder}: cannot be read as one table: {str(error).splitlines()[0]}") from None


def _batches(path: Path) -> Iterator[Any]:
    try:
        import pyarrow
    except ImportError:
        raise ValueError(f'{path}: this file needs pyarrow: pip install "psgdsim[parquet]"') from None
    files = arrow_files(path) if path.is_dir() else [path]
    if not files:
        inside = ", ".join(sorted(each.name for each in path.iterdir() if each.is_dir())) or "none"
        raise ValueError(f"{path}: expected files of Arrow in this folder; there are none (folders in it: {inside})")
    for file in files:
        try:
            yield from _batches_in(file)
        except (pyarrow.ArrowException, OSError) as error:
            raise ValueError(f"{file}: cannot be read: {error}") from None


def _batches_in(file: Path) -> Iterator[Any]:
    from pyarrow import ipc, memory_map, parquet

    begin = first_bytes(file)
    if begin.startswith(_FEATHER):
        reader = ipc.open_file(memory_map(str(file)))
        yield from map(reader.get_batch, range(reader.num_record_batches))
    elif begin.startswith(_PARQUET):
        # Without a buffer a whole group of rows is read at once, and a file may be one group.
        with parquet.ParquetFile(file, buffer_size=2**16, pre_buffer=False) as reader:
            num = 1 + reader.metadata.num_rows * 4 * cells.PIECE_NBYTES // file.stat().st_size
            yield from reader.iter_batches(min(num, 8192), use_threads=False)
    else:
        yield from ipc.open_stream(memory_map(str(file)))
