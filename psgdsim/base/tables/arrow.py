"""Tables in files of Parquet or Arrow, as pandas and Hugging Face's `datasets` save them."""

from __future__ import annotations

import functools
import itertools
import mmap
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from psgdsim.base.extras import install_command
from psgdsim.base.tables import cells
from psgdsim.base.tables.cells import Cells, Options, Piece, has_long_ids, of_values
from psgdsim.base.tables.lines import first_bytes

_PARQUET: Final = b"PAR1"
_FEATHER: Final = b"ARROW1"
BEGINS: Final = (_PARQUET, _FEATHER, b"\xff\xff\xff\xff")


def pieces(path: Path, options: Options) -> Iterator[Piece]:
    """Yield the rows of a file, without the index of pandas."""

    @functools.cache
    def first_of(name: str) -> Any:
        columns = (batch[name].drop_null() for batch in _batches([path]) if name in batch.schema.names)
        return next((column[0].as_py() for column in columns if len(column)), None)

    def piece(batch: Any) -> Piece:
        columns: dict[str, Cells] = {}
        for name, column in zip(batch.schema.names, batch.columns, strict=True):
            if options.keeps_values and options.is_wanted(name):
                columns[name] = column.to_pylist()
            elif not name.startswith("__index_level_"):
                columns |= _of_column(name, column, first_of) if options.is_wanted(name) else [(name, ())]
        return Piece(columns)

    for batch in _batches([path]):
        num = 1 + len(batch) * cells.PIECE_NBYTES // (1 + batch.nbytes)
        try:
            yield from (piece(batch.slice(at, num)) for at in range(0, len(batch), num))
        except ValueError as error:
            raise ValueError(f"{path}:{error}") from None


def _of_column(name: str, column: Any, first_of: Callable[[str], Any]) -> Iterator[tuple[str, Cells]]:
    from pyarrow import types

    column = column.dictionary_decode() if types.is_dictionary(column.type) else column
    column = column.cast("int64") if types.is_duration(column.type) else column
    kinds = types.is_integer, types.is_floating, types.is_boolean, types.is_decimal, types.is_null
    if any(is_kind(column.type) for is_kind in kinds):
        numbers = column.cast("float64", safe=False).to_numpy(zero_copy_only=False)
        if not (types.is_integer(column.type) and has_long_ids(numbers)):
            return iter([(name, numbers)])
    is_vector = hasattr(column.type, "value_type") and types.is_floating(column.type.value_type)
    values = column.to_numpy(zero_copy_only=False).tolist() if is_vector else column.to_pylist()  # many times as fast
    return of_values(name, values, first_of(name) if types.is_nested(column.type) else None)


def map_table(files: Sequence[Path]) -> Any:
    """Return files of one format as a table of pyarrow, mapped; Parquet is unpacked to a temporary file.

    Raises:
        ValueError: the files cannot be read; the message begins with a path.
    """
    batches = _batches(files)
    if (first := next(batches, None)) is None:
        raise ValueError(f"{files[0]}: expected some rows; there are none")
    import pyarrow

    try:
        if files[0].suffix == ".arrow":
            return pyarrow.Table.from_batches([first, *batches])
        with tempfile.TemporaryFile() as file:  # Windows could not open it again by its name
            with pyarrow.ipc.new_stream(file, first.schema) as writer:
                for batch in itertools.chain([first], batches):
                    writer.write_batch(batch)
            file.flush()
            mapped = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        return pyarrow.ipc.open_stream(pyarrow.py_buffer(mapped)).read_all()
    except (pyarrow.ArrowException, OSError) as error:
        raise ValueError(f"{files[0].parent}: cannot be read as one table: {str(error).splitlines()[0]}") from None


def _batches(files: Sequence[Path]) -> Iterator[Any]:
    try:
        import pyarrow
    except ImportError:
        raise ValueError(f"{files[0]}: this file needs pyarrow: {install_command('parquet')}") from None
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
