"""Data frames of pandas as tables of Arrow, which keep the types of the columns and the index."""

from __future__ import annotations

import io
from typing import Any, Final

from psgdsim.base.errors import format_value
from psgdsim.base.tables.cells import MISSING_NUMBER
from psgdsim.data.tabular.store import infer_column_kind

UNNAMED_INDEX: Final = "index"
"""The name of the column for an index of dates that has none."""


def is_frame(value: object) -> bool:
    """Whether a value is a data frame, of any library."""
    return hasattr(value, "columns") and hasattr(value, "dtypes")


def as_arrow_file(frame: Any) -> bytes:
    """Return a data frame with texts as its titles as the content of an Arrow file; see `as_arrow_table`."""
    from pyarrow import ipc

    table, stream = as_arrow_table(frame), io.BytesIO()
    with ipc.new_file(stream, table.schema) as writer:
        writer.write_table(table.unify_dictionaries())
    return stream.getvalue()


def as_arrow_table(frame: Any) -> Any:
    """Return a data frame with texts as its titles as a table, with the levels of its index that have a meaning.

    Raises:
        ValueError: two columns have the same title, or a column's type is none that a model can take.
    """
    import pandas as pd
    import pyarrow

    if frame.columns.has_duplicates:
        title = frame.columns[frame.columns.duplicated()][0]
        raise ValueError(f"expected a title of its own for each column; two are called {format_value(title)}")
    levels = _index_levels(frame)
    columns = {name: _storable(name, column.reset_index(drop=True)) for name, column in {**frame, **levels}.items()}
    stored = pd.DataFrame(columns, copy=False)
    stored = stored.set_index(list(levels)) if levels else stored
    return pyarrow.Table.from_pandas(stored, preserve_index=bool(levels), nthreads=1)


def _index_levels(frame: Any) -> dict[str, Any]:
    """Return the levels of the index that have a name or tell the time, as series."""
    import pandas as pd

    levels: dict[str, Any] = {}
    for number in range(frame.index.nlevels):
        level = frame.index.get_level_values(number)
        is_time = level.inferred_type in ("datetime64", "datetime", "date", "period")
        is_time = is_time or (level.inferred_type == "string" and infer_column_kind([*level[:99].dropna()]) == "date")
        name = UNNAMED_INDEX if level.name is None else str(level.name)
        if (is_time or level.name is not None) and name not in (*frame.columns, *levels):
            levels[name] = pd.Series(level)
    return levels


def _storable(name: str, column: Any) -> Any:
    """Return a column in a type of which the reader of tables guesses nothing that the column's own type states."""
    import pandas as pd

    dtype = column.dtype
    if isinstance(dtype, pd.SparseDtype):
        return _storable(name, column.sparse.to_dense())
    if isinstance(dtype, pd.PeriodDtype):
        return column.dt.to_timestamp()
    if isinstance(dtype, pd.IntervalDtype):
        return _storable(name, column.astype("category"))
    if isinstance(dtype, pd.CategoricalDtype):
        is_plain = dtype.categories.inferred_type in ("string", "integer", "floating", "boolean", "empty")
        return column if is_plain else column.cat.rename_categories(list(map(str, dtype.categories)))
    if dtype.kind == "m":
        return column.dt.total_seconds()
    if dtype.kind == "c":
        raise ValueError(f"{name}: expected real numbers; got {dtype}: pass two columns, such as .real and .imag")
    return _storable_objects(column)


def _storable_objects(column: Any) -> Any:
    import pandas as pd

    content = pd.api.types.infer_dtype(column, skipna=True)
    if content == "string":
        return column.astype("category") if _are_names(column) else column
    if content.startswith("mixed") and content != "mixed-integer-float" and _has_texts(column):
        return column.map(str, na_action="ignore")  # as numbers with ? for their gaps, which the reader knows
    return column


def _has_texts(column: Any) -> bool:
    return any(isinstance(value, str) for value in column)


def _are_names(column: Any) -> bool:
    """Whether texts are names that the reader would take for numbers or dates, such as postcodes and tickets.

    pandas also keeps dates as texts, and numbers with gaps such as `?` or with symbols. These stay what they are.
    """
    import pandas as pd

    texts = column.dropna().unique().tolist()
    if (kind := infer_column_kind(texts)) not in ("number", "date"):
        return False
    if pd.to_numeric(pd.Series(texts), errors="coerce").notna().all():
        return True
    values = (text for text in texts if text.lower() not in MISSING_NUMBER)
    return any(infer_column_kind([text]) != kind for text in values)
