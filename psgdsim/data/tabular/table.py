"""The user's tables: one column is the target, and the others are the features."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, Literal

from pydantic import Field

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import ColumnName, DataPath, Label, Scale
from psgdsim.data.base import DataDemand, DatasetPart, register_dataset
from psgdsim.data.labels import check_distinct
from psgdsim.data.language.tokenizer_files import AUTO_TOKENIZER, named_tokenizer
from psgdsim.data.memory import within_memory
from psgdsim.data.summaries import dataset_or_reader
from psgdsim.data.tabular.encoding import TableOptions, TableReader
from psgdsim.data.tabular.reading import Request


@register_dataset("table")
@also_called("csv tabular parquet libsvm", {"label label_column target_column": "target"})
def table(
    path: DataPath,
    target: ColumnName | None = None,
    predict: Literal["class", "number"] | None = None,
    leave_out: tuple[ColumnName, ...] = (),
    test_share: Annotated[float, Field(ge=0, lt=1)] = 0.2,
    *,
    in_order: bool = False,
    window: Annotated[int, Field(ge=1, le=65536)] | None = None,
    group: ColumnName | None = None,
    as_text: tuple[ColumnName, ...] = (),
    scale_target: bool = False,
    stream: bool | None = None,
    test_path: DataPath | None = None,
    header: bool | None = None,
    standardize: bool = True,
    text: ColumnName | None = None,
    tokenizer: DataPath | None = AUTO_TOKENIZER,
    length: Annotated[int, Field(ge=1, le=65536)] = 128,
    quoting: bool | None = None,
    classes: tuple[Label, ...] = (),
    categories: dict[ColumnName, tuple[Label, ...]] | None = None,
    scales: dict[ColumnName, Scale] | None = None,
) -> DatasetPart:
    """Read a table: CSV as spreadsheets write it, Excel, JSON, LIBSVM, LEAF, Parquet, Arrow, or numpy's `.npz`.

    Numbers are scaled to mean 0 and variance 1 over the rows to train on; a missing number becomes the mean. A column
    of texts becomes one input for each different text, 1 where a row has that text. Rows without a target are left out.
    Dates such as 2024-01-31 are numbers. Files, folders, arrays and sheets named `test`, or else `validation`, are for
    testing.

    Args:
        path: the file, or a folder of them; relative to the working directory.
        target: the column to predict, by its title, or by its number where there are no titles; null for the last one
            that is not left out.
        predict: `class` or `number`; null for classes if the target has texts, or at most 100 different whole numbers.
        leave_out: columns that the model does not see, such as names.
        test_share: share of the rows that is for testing, unless the data has a test split.
        in_order: test with the last rows, as for measurements over time, instead of rows chosen at random. If the
            newest row comes first, by a column of dates or one named `time` or `year`, the rows are reversed.
        window: for a time series: the number of preceding rows that the model sees, with their targets, in the shape
            `(window, inputs)`. Implies `in_order`.
        group: a column with each row's group; partitions use it, and the model does not see it. Each group is a
            separate time series.
        as_text: columns whose values are names, even if they look like numbers or dates.
        scale_target: also scale a number to predict to mean 0 and variance 1.
        stream: whether to read rows only when a step needs them; null if they would take more than 1 GiB.
        test_path: the file or folder to test with; null for a split in `path`, or else `test_share`.
        header: whether the first row holds the titles of the columns; null to guess. Without titles, the columns are
            named `1`, `2` and so on.
        standardize: scale numbers to mean 0 and variance 1; `false` leaves them as they are.
        text: a column of sentences or documents; its tokens are the only input, for `hugging_face` or `transformer`.
        tokenizer: with `text`: a model's name on the Hugging Face hub, its folder, or its `tokenizer.json`; null for
            bytes. `auto` is the tokenizer of a pretrained model, and otherwise bytes.
        length: with `text`: tokens per sample; longer texts are cut, and shorter ones padded with -1.
        quoting: whether quotes enclose the cells of a CSV file; `false` makes them text. Null guesses if tabs separate
            the cells.
        classes: the target's classes, in the order of the model's outputs; empty for those that occur.
        categories: the texts that a column may have, such as `{sex: [f, m]}`; other columns have those that occur.
        scales: the mean and the standard deviation to scale a column with, such as `{age: [50, 20]}`; other columns
            have those of their training rows.
    """
    tokenizer = named_tokenizer(tokenizer)
    _check_text(text, tokenizer, window, (target, group, *leave_out))
    if header is None and text is not None and not text.isdigit():  # the name of a column can only come from a header
        header = True
    is_series = in_order or window is not None
    has_classes = predict == "class" or bool(classes)
    request = Request(path, test_path, header, target, group, leave_out, as_text, has_classes, is_series, text, quoting)
    request = request.with_written(classes, categories or {}, scales or {})
    _check_written(request, predict)

    @within_memory(f"data table: {request.path}")
    def load(_seed: int, *, demand: DataDemand | None = None) -> Any:
        tokens = (tokenizer, length) if text is not None else None
        options = TableOptions(
            predict, test_share, in_order or is_series, window, scale_target, standardize, stream, tokens
        )
        return dataset_or_reader(TableReader(request, options, is_site=bool(demand and demand.is_site)), demand)

    return DatasetPart(load)


def _check_text(text: str | None, tokenizer: str | None, window: int | None, taken: Sequence[str | None]) -> None:
    if text is None and tokenizer is not None:
        raise ValueError("tokenizer: expected a column to tokenize, such as `text: sentence`")
    if text is not None and (window is not None or text in taken):
        raise ValueError(f"text: expected a column that is not target, group or left out, and no window; got {text!r}")


def _check_written(request: Request, predict: str | None) -> None:
    """Raise `ValueError` if the classes, categories and scales in the scenario contradict each other."""
    if request.classes and predict == "number":
        raise ValueError("classes: expected none with predict: number")
    check_distinct("classes", request.classes)
    for name, words in request.categories.items():
        check_distinct("categories", words)
        if name in request.scales:
            raise ValueError(f"scales: expected none for {name!r}, which has categories")
    unused = {*request.leave_out, request.group, request.text}
    for key, columns in (("categories", request.categories), ("scales", request.scales)):
        if names := sorted(unused.intersection(columns), key=str):
            raise ValueError(f"{key}: expected inputs of the model; got {names[0]!r}, which is left out, group or text")
