"""Tables in Parquet or Arrow files, as saved by pandas and Hugging Face's `datasets`."""

from __future__ import annotations

import functools
import itertools
import mmap
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from psgdsim.base.tables import cells
from psgdsim.base.tables.buffers import from_texts
from psgdsim.base.tables.cells import (
    Cells,
    ParsedTexts,
    TableChunk,
    TableReadOptions,
    columns_from_values,
    has_long_ids,
)
from psgdsim.base.tables.lines import first_bytes

_PARQUET_MAGIC: Final = b"PAR1"
_FEATHER_MAGIC: Final = b"ARROW1"
MAGIC_BYTES: Final = (_PARQUET_MAGIC, _FEATHER_MAGIC, b"\xff\xff\xff\xff")


class StatedTypes(NamedTuple):
    """The types that a file states for its columns.

    Attributes:
        categories: the categories of each categorical column, in their order.
        index_columns: the columns that are the index of a data frame.
    """

    categories: Mapping[str, Sequence[str]] = MappingProxyType({})
    index_columns: Sequence[str] = ()


def read_stated_types(path: Path) -> StatedTypes:
    """Return the types that a file states; a `ValueError` begins with the path."""
    from pyarrow import types

    if (batch := next(_read_batches([path]), None)) is None:
        return StatedTypes()
    columns = zip(batch.schema.names, batch.columns, strict=True)
    categories = {name: _category_names(column) for name, column in columns if types.is_dictionary(column.type)}
    index = (batch.schema.pandas_metadata or {}).get("index_columns", ())
    return StatedTypes(categories, [name for name in index if isinstance(name, str)])  # a range has no column


def _category_names(column: Any) -> list[str]:
    """Return the categories of a column, spelled as its cells would be without them: 2.0 is `2`."""
    [(_, names)] = columns_from_values("", column.dictionary.to_pylist())
    return list(cells.as_texts(names))


def columns_of_table(table: Any) -> dict[str, Cells]:
    """Return the cells of a table of pyarrow that is in memory."""
    columns: dict[str, Cells] = {}
    for name, chunks in zip(table.schema.names, table.columns, strict=True):
        column = chunks.combine_chunks()
        columns |= _convert_column(name, column, functools.partial(_first_value, [column]))
    return columns


def _first_value(parts: Iterable[Any]) -> Any:
    """Return the first value in the parts of a column that is not null."""
    known = (part.drop_null() for part in parts)
    return next((part[0].as_py() for part in known if len(part)), None)


def read_chunks(path: Path, options: TableReadOptions) -> Iterator[TableChunk]:
    """Yield the rows of a file, without an unnamed index of pandas unless that has dates."""

    @functools.cache
    def first_value(name: str) -> Any:
        return _first_value(batch[name] for batch in _read_batches([path]) if name in batch.schema.names)

    def to_chunk(batch: Any) -> TableChunk:
        columns: dict[str, Cells] = {}
        for name, column in zip(batch.schema.names, batch.columns, strict=True):
            if options.keeps_values and options.is_wanted(name):
                columns[name] = column.to_pylist()
            elif name.startswith("__index_level_") and not str(column.type).startswith(("timestamp", "date")):
                continue
            elif options.is_wanted(name):
                columns |= _convert_column(name, column, functools.partial(first_value, name))
            else:
                columns[name] = ()
        return TableChunk(columns)

    for batch in _read_batches([path]):
        num = 1 + len(batch) * cells.CHUNK_NBYTES // (1 + batch.nbytes)
        try:
            yield from (to_chunk(batch.slice(start, num)) for start in range(0, len(batch), num))
        except ValueError as error:
            raise ValueError(f"{path}:{error}") from None


def _convert_column(name: str, column: Any, first_value: Callable[[], Any]) -> Iterator[tuple[str, Cells]]:
    from pyarrow import types

    if (texts := _as_strings(column)) is not None:
        return iter([(name, ParsedTexts(texts.fill_null(""), keeps_blanks=True))])
    column = column.cast("int64") if types.is_duration(column.type) else column
    kinds = types.is_integer, types.is_floating, types.is_boolean, types.is_decimal, types.is_null
    if any(is_kind(column.type) for is_kind in kinds):
        numbers = column.cast("float64", safe=False).to_numpy(zero_copy_only=False)
        if not (types.is_integer(column.type) and has_long_ids(numbers)):
            return iter([(name, numbers)])
    is_vector = hasattr(column.type, "value_type") and types.is_floating(column.type.value_type)
    values = column.to_numpy(zero_copy_only=False).tolist() if is_vector else column.to_pylist()  # many times as fast
    return columns_from_values(name, values, first_value() if types.is_nested(column.type) else None)


def _as_strings(column: Any) -> Any:
    """Return words, categories and dates as strings of pyarrow, which stay out of Python; None for other columns."""
    from pyarrow import timestamp, types

    kind = column.type
    if types.is_dictionary(kind):
        return from_texts(_category_names(column)).take(column.indices)
    if types.is_timestamp(kind):  # in UTC, as dates without a zone are read
        return column.cast(timestamp("us"), safe=False).cast("string")
    is_text = types.is_string(kind) or types.is_large_string(kind) or types.is_string_view(kind)
    return column.cast("string") if is_text or types.is_date(kind) else None


def map_table(files: Sequence[Path]) -> Any:
    """Return files of one format as a table of pyarrow, mapped; Parquet is unpacked to a temporary file.

    Raises:
        ValueError: the files cannot be read; the message begins with a path.
    """
    batches = _read_batches(files)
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


def _read_batches(files: Sequence[Path]) -> Iterator[Any]:
    import pyarrow

    for file in files:
        try:
            yield from _read_file_batches(file)
        except (pyarrow.ArrowException, OSError) as error:
            raise ValueError(f"{file}: cannot be read: {error}") from None


def _read_file_batches(file: Path) -> Iterator[Any]:
    from pyarrow import ipc, memory_map, parquet

    magic = first_bytes(file)
    if magic.startswith(_FEATHER_MAGIC):
        reader = ipc.open_file(memory_map(str(file)))
        yield from map(reader.get_batch, range(reader.num_record_batches))
    elif magic.startswith(_PARQUET_MAGIC):
        # Without a buffer a whole group of rows is read at once, and a file may be one group.
        with parquet.ParquetFile(file, buffer_size=2**16, pre_buffer=False) as reader:
            num = 1 + reader.metadata.num_rows * 4 * cells.CHUNK_NBYTES // file.stat().st_size
            yield from reader.iter_batches(min(num, 8192), use_threads=False)
    else:
        yield from ipc.open_stream(memory_map(str(file)))
