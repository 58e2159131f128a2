"""Encode a data frame as a run has encoded its table, for the trained model."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

from psgdsim.base.errors import PsgdsimError, format_value, name_hint, value_errors_as
from psgdsim.base.lazy import np
from psgdsim.base.tables import arrow
from psgdsim.base.tables.cells import TableChunk, as_texts
from psgdsim.data.labels import places_among
from psgdsim.data.tabular.frames import as_arrow_table
from psgdsim.data.tabular.store import ColumnEncoder
from psgdsim.data.tabular.summary import ColumnSummary
from psgdsim.data.tabular.titles import KnownNames


def encode_frame(columns: Sequence[ColumnSummary], order: Sequence[str], first_number: int, frame: Any) -> np.ndarray:
    """Return the unscaled inputs of each row: numbers, dates in seconds, and 1 for a row's category.

    Args:
        columns: the run's columns; the frame may have others too, in any order.
        order: the names of the inputs, in the model's order.
        first_number: the name of the first column without a title, which pandas calls 0.
        frame: a data frame of pandas.

    Raises:
        PsgdsimError: a column is missing, or has other values than in the run.
    """
    titles = [str(title + first_number if isinstance(title, int) else title) for title in frame.columns]
    with value_errors_as(PsgdsimError, "the data frame: "):
        found = arrow.columns_of_table(as_arrow_table(frame.set_axis(titles, axis="columns")))
        names = KnownNames(column.name for column in columns).names_of(found)
        chunk = TableChunk(dict(zip(names, found.values(), strict=True)))
        inputs = {name: values for column in columns for name, values in _inputs(column, chunk).items()}
    return np.column_stack([inputs[name] for name in order])


def _inputs(column: ColumnSummary, chunk: TableChunk) -> dict[str, np.ndarray]:
    if column.name not in chunk.columns:
        raise ValueError(f"expected a column {format_value(column.name)}; {name_hint(column.name, chunk.columns)}")
    if column.kind != "text":
        return {column.name: ColumnEncoder(column.name, column.kind or "number", math.inf).encode(chunk)}
    words, indices = np.unique(np.array(as_texts(chunk.columns[column.name]), str), return_inverse=True)
    places = np.array(places_among(words.tolist(), column.words, None))[indices]  # an unknown word has no category
    return {name: (places == place).astype(float) for place, name in enumerate(column.input_names)}
