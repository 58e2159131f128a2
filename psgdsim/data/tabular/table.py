"""The user's tables: one column is the target, and the others are the features."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated, Any, Literal

from pydantic import Field

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import ColumnName, DataPath, Label, Scale
from psgdsim.data.base import DataDemand, DatasetPart, register_dataset
from psgdsim.data.hold_out import HoldOut, HoldOutUnit
from psgdsim.data.labels import check_distinct
from psgdsim.data.language.tokenizer_files import AUTO_TOKENIZER, named_tokenizer
from psgdsim.data.memory import within_memory
from psgdsim.data.passed_arrays import load_passed
from psgdsim.data.summaries import dataset_or_reader
from psgdsim.data.tabular.encoding import TableOptions, TableReader
from psgdsim.data.tabular.request import TableRequest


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
    scale_target: bool | None = None,
    stream: bool | None = None,
    test_path: DataPath | None = None,
    header: bool | None = None,
    standardize: bool | None = None,
    text: ColumnName | None = None,
    tokenizer: DataPath | None = AUTO_TOKENIZER,
    length: Annotated[int, Field(ge=1, le=65536)] = 128,
    quoting: bool | None = None,
    classes: tuple[Label, ...] = (),
    categories: dict[ColumnName, tuple[Label, ...]] | None = None,
    scales: dict[ColumnName, Scale] | None = None,
    keep: tuple[ColumnName, ...] = (),
    hold_out: HoldOutUnit | None = None,
    sort_by: ColumnName | Literal[False] | None = None,
    as_passed: bool = False,
) -> DatasetPart:
    """Read a table: CSV as spreadsheets write it, Excel, JSON, LIBSVM, LEAF, Parquet, Arrow, or numpy's `.npz`.

    Numbers are scaled to mean 0 and variance 1 over the rows to train on; a missing number becomes the mean. A column
    of texts becomes one input for each different text, 1 where a row has that text. Rows without a target are left out.
    Dates such as 2024-01-31 are numbers. Files, folders, arrays and sheets named `test`, or else `validation`, are for
    testing. Titles and words match in any letter case.

    Args:
        path: the file, or a folder of them; relative to the working directory.
        target: the column to predict, by its title, or by its number where there are no titles; null for one called
            `label`, `target`, `class` or `y`, or else the last one that is not left out.
        predict: `class` or `number`; null for what the model predicts. If it can do both, texts and up to 100 different
            whole numbers are classes.
        leave_out: columns that the model does not see, such as names.
        test_share: share of the rows that is for testing, unless the data has a test split.
        in_order: test with the last rows, as for measurements over time, instead of rows chosen at random.
        window: for a time series: the number of preceding rows that the model sees, with their targets, in the shape
            `(window, inputs)`. Implies `in_order`. Several series side by side need `group`.
        group: a column with each row's group; partitions use it, and the model does not see it. Each group is a
            separate time series.
        as_text: columns whose values are names as written, even if they look like numbers, dates or each other.
        scale_target: also scale a number to predict to mean 0 and variance 1; null only subtracts a mean that is too
            large for float32.
        stream: whether to read rows only when a step needs them; null if they would take more than 1 GiB.
        test_path: the file or folder to test with; null for a split in `path`, a file such as `test.csv` beside
            `train.csv`, or else `test_share`.
        header: whether the first row holds the titles of the columns; null to guess. Without titles, the columns are
            named `1`, `2` and so on.
        standardize: scale numbers to mean 0 and variance 1; `false` leaves them as they are. Null scales
            them, except as in `as_passed`.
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
        keep: columns that are inputs although they look like row numbers or names, or are a data frame's index.
        hold_out: what `test_share` takes from `path`: single `rows`, or whole `groups`. Null takes groups, unless they
            are time series, each client is scored on its own, or a worker would be left without a group.
        sort_by: with `in_order`: the column that tells the time, or `false` for the order of the file. Null takes a
            column or index of dates, or a falling column named `time` or `year`.
        as_passed: whether the file has the argument `data=`. Your own module then gets arrays unchanged, unless it
            fails on them, or a key such as `standardize`, `window` or `group` asks for a table.
    """
    tokenizer = named_tokenizer(tokenizer)
    _check_text(text, tokenizer, window, (target, group, *leave_out))
    if header is None and text is not None and not text.isdigit():  # the name of a column can only come from a header
        header = True
    is_series = in_order or window is not None
    has_classes = predict == "class" or bool(classes)
    request = TableRequest(
        path, test_path, header, target, group, leave_out, as_text, has_classes, is_series, text, quoting
    )
    request = request.with_written(classes, categories or {}, scales or {})
    request = replace(request, keep=keep, sort_by=sort_by or None)
    _check_written(request, predict)
    if sort_by and not is_series:
        raise ValueError("sort_by: expected in_order: true, or a window")
    if hold_out == "groups" and test_path is not None:
        raise ValueError("hold_out: expected none with test_path, which has the test samples")
    table_keys = (*request.named_columns, *leave_out, *classes, window, scale_target, standardize, test_path)
    are_plain_arrays = as_passed and not any(table_keys)

    @within_memory(f"data table: {request.path}")
    def load(_seed: int, *, demand: DataDemand | None = None) -> Any:
        split = HoldOut(test_share, hold_out, demand)
        if are_plain_arrays and demand is not None and demand.takes_arrays:
            return load_passed(path, split, demand, predict, in_order=in_order, stream=stream)
        is_site = demand is not None and demand.is_site
        wanted = predict or _predicted_by_model(demand, has_classes=has_classes, is_scaled=bool(scale_target))
        tokens = (tokenizer, length) if text is not None else None
        options = TableOptions(
            wanted, split, is_series, window, sort_by, scale_target, standardize is not False, stream, tokens
        )
        asked = replace(request, has_numbers=wanted == "number", looks_beside=split.looks_beside(path, test_path))
        return dataset_or_reader(TableReader(asked, options, is_site=is_site), demand)

    return DatasetPart(load)


def _predicted_by_model(demand: DataDemand | None, *, has_classes: bool, is_scaled: bool) -> str | None:
    """Return `number` if the model or `scale_target` asks for numbers; None to let the target's values decide."""
    targets = None if demand is None else demand.targets
    if has_classes or targets == "classes":
        return None
    return "number" if targets == "numbers" or is_scaled else None


def _check_text(text: str | None, tokenizer: str | None, window: int | None, taken: Sequence[str | None]) -> None:
    if text is None and tokenizer is not None:
        raise ValueError("tokenizer: expected a column to tokenize, such as `text: sentence`")
    if text is not None and (window is not None or text in taken):
        raise ValueError(f"text: expected a column that is not target, group or left out, and no window; got {text!r}")


def _check_written(request: TableRequest, predict: str | None) -> None:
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
