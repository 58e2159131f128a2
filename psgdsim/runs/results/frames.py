"""Tables as pandas data frames, with units in the column names, and as Parquet files, which need no pandas."""

from __future__ import annotations

import io
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.io.csv_files import unescape_formula
from psgdsim.base.libraries.extras import install_command

if TYPE_CHECKING:
    import pandas as pd

RENAMED_COLUMNS: Final = {"time": "time_s", "start": "start_s", "end": "end_s", "nbytes": "bytes"}
"""New names for the columns whose names lack a unit."""

COLUMN_TYPES: Final = {"error": "string", "test_accuracy": "double", "test_loss": "double", "train_loss": "double"}
"""The pyarrow types of the sweep columns that may be empty in every row."""


def data_frame(table: Mapping[str, Any] | Iterable[Mapping[str, Any]]) -> pd.DataFrame:
    """Return columns, or rows, as a data frame.

    Raises:
        PsgdsimError: pandas is not installed.
    """
    frame = _import_pandas().DataFrame(table)
    names = {old: new for old, new in RENAMED_COLUMNS.items() if new not in frame}  # a strategy may record `nbytes`
    return frame.rename(columns=names)


def read_frame(file: io.StringIO, texts: Mapping[str, Any] | None = None) -> pd.DataFrame:
    """Read a CSV file into a data frame; pandas infers the types, except for the columns in `texts`.

    Raises:
        PsgdsimError: pandas is not installed.
    """
    return _import_pandas().read_csv(file).assign(**(texts or {})).rename(columns=RENAMED_COLUMNS)


def _import_pandas() -> Any:
    try:
        import pandas as pd
    except ModuleNotFoundError:
        raise PsgdsimError(f"to_pandas needs pandas: {install_command('pandas')}") from None
    return pd


def write_parquet(path: Path, text: str, texts: Iterable[str] = ()) -> None:
    """Write a CSV table as a Parquet file with typed numbers, booleans and missing values; `texts` stay text."""
    import pyarrow as pa
    from pyarrow import csv, parquet

    types = {name: pa.type_for_alias(alias) for name, alias in COLUMN_TYPES.items()} | dict.fromkeys(texts, pa.string())
    table = csv.read_csv(
        io.BytesIO(text.encode("utf-8")),
        parse_options=csv.ParseOptions(newlines_in_values=True),
        convert_options=csv.ConvertOptions(column_types=types, strings_can_be_null=True, null_values=[""]),
    )
    for i, column in enumerate(table.columns):
        if column.type == pa.string():  # Parquet needs no escaping of spreadsheet formulas
            cells = [cell and unescape_formula(cell) for cell in column.to_pylist()]
            table = table.set_column(i, table.field(i), pa.array(cells, pa.string()))
    write_atomically(path, lambda file: parquet.write_table(table, file))
