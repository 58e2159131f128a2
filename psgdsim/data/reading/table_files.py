"""The files, arrays and sheets that make up a table, by split."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from psgdsim.base.errors import format_list
from psgdsim.base.tables import arrays, leaf, workbooks
from psgdsim.base.tables.cells import as_texts
from psgdsim.base.tables.formats import detect_format
from psgdsim.base.tables.reading import read_chunks
from psgdsim.data.labels import normalize_label
from psgdsim.data.reading.files import is_documentation, list_data_files
from psgdsim.data.reading.published_splits import (
    COMPRESSION_SUFFIX,
    FileSplits,
    files_by_split,
    find_test_file,
    group_by_split,
    infer_splits,
    strip_split_name,
)
from psgdsim.data.source import DataProvenance

_FORMATS: Final = (
    (".arrow",),
    (".parquet", ".pq"),
    (".feather",),
    (".libsvm", ".svm", ".svmlight"),
    (".csv", ".tsv"),
    (".jsonl", ".ndjson"),
    (".xlsx", ".xlsm"),
    (".json",),
    (".npz", ".npy"),
)
"""Where a folder holds a split in several formats, the first one is read."""

_FORMAT_PRIORITIES: Final = {suffix: rank for rank, suffixes in enumerate(_FORMATS) for suffix in suffixes}
_UNREAD_TABLES: Final = frozenset({".xls", ".xlsb", ".ods", ".dta", ".sav", ".sas7bdat", ".arff", ".orc", ".avro"})
_NON_TABLE_FILE: Final = re.compile(r".*\.(png|jpe?g|gif|svg|pdf|html?|py|sh|r|ipynb|ya?ml|toml|log|zip|tar|tgz|docx?)")


@dataclass(frozen=True)
class TableFile:
    """A table file, or selected sheets or arrays of a file; see `TableReadOptions.parts`."""

    path: Path
    parts: Mapping[str, str] = field(default_factory=dict)

    def __str__(self) -> str:
        return f"{self.path} ({', '.join(self.parts)})" if self.parts else str(self.path)


def find_tables(
    path: str, test_path: str | None, source: DataProvenance, *, looks_beside: bool = False
) -> FileSplits[TableFile]:
    """Return the tables to read in a file or folder, by split, and record the skipped files.

    With `looks_beside`, a published test file beside a file is a candidate for testing.

    Raises:
        ValueError: there is no table; the message begins with the path.
    """
    splits = _find_splits(Path(path), source)
    if test_path is not None:
        return splits.with_test_files(_find_splits(Path(test_path), source), source)
    if looks_beside and not splits.held_out and (test := find_test_file(Path(path))):
        return FileSplits(splits.train, [_find_splits(test, source).train])
    return splits


def _find_splits(path: Path, source: DataProvenance) -> FileSplits[TableFile]:
    if not path.is_dir():
        kind = detect_format(path)
        if kind == "xlsx":
            return _sheet_splits(path, source)
        return _array_splits(path, source) if kind == "numpy" else FileSplits([TableFile(path)])
    splits = files_by_split(leaf_files(path, source) or _list_tables(path, source), path, source)
    train, *held_out = ([*map(TableFile, _without_copies(files, source))] for files in (splits.train, *splits.held_out))
    return FileSplits(train, held_out)


def leaf_files(folder: Path, source: DataProvenance) -> list[Path]:
    """Return `leaf.split_files`, and record the folder's other entries without listing FEMNIST's raw images."""
    files = leaf.split_files(folder)
    if files:
        others = {entry for parent in {folder, *(file.parent for file in files)} for entry in parent.iterdir()}
        source.skip("in no split", sorted(others - {*files, *(file.parent for file in files)}))
    return files


def _list_tables(folder: Path, source: DataProvenance) -> list[Path]:
    files = list_data_files(folder, source)
    tables = [file for file in files if not is_documentation(file) and not _NON_TABLE_FILE.fullmatch(file.name.lower())]
    if known := [file for file in tables if _format_priority(file) < len(_FORMATS)]:
        tables = [
            file for file in tables if _format_priority(file) < len(_FORMATS) or _is_data_beside(file, known, source)
        ]
    if not tables:
        got = format_list([file.name for file in files], 3) or "no files"
        raise ValueError(f"{folder}: expected tables in this folder, such as CSV or Parquet files; got {got}")
    source.skip("not a table", sorted(set(files) - set(tables)))
    return tables


def _format_priority(file: Path) -> int:
    return _FORMAT_PRIORITIES.get(Path(COMPRESSION_SUFFIX.sub("", file.name)).suffix.lower(), len(_FORMATS))


def _is_data_beside(file: Path, known: Sequence[Path], source: DataProvenance) -> bool:
    """Whether a file with another suffix, such as `.txt`, has further rows; most are notes."""
    if file.suffix.lower() in _UNREAD_TABLES and _stem(file) not in map(_stem, known):
        source.refuse(f"{file} is a table that psgdsim does not read: save it as CSV or Parquet, or move it away")
    best = min(map(_format_priority, known))
    surely_read = [other for other in known if _format_priority(other) == best]
    try:
        return detect_format(file) == "libsvm" or not _reason_to_skip(file, surely_read)
    except ValueError:
        return False


def _stem(file: Path) -> str:
    return file.name.partition(".")[0]


def _without_copies(files: Sequence[Path], source: DataProvenance) -> list[Path]:
    """Return a split's files in the best format, and those in other formats that have further rows."""
    best = min(map(_format_priority, files))
    used = [file for file in files if _format_priority(file) == best]
    others = [file for file in files if _format_priority(file) != best]
    for file in sorted(others, key=_format_priority):
        if reason := _reason_to_skip(file, used):
            source.skip(reason, [file])
        else:
            used.append(file)
    return used


def _reason_to_skip(file: Path, used: Sequence[Path]) -> str:
    """Return why a file adds no rows to those that are used; empty if it does."""
    if _stem(file) in map(_stem, used):
        return "another format is read"
    try:
        row = _first_row(file)
    except ValueError:
        if file.suffix.lower() != ".json":  # JSON beside tables usually describes them
            raise
        return "not a table"
    titles = _first_row(used[0]).keys()
    if 2 * len(row.keys() & titles) <= len(titles):
        return "other columns"
    return "another format is read" if row in map(_first_row, used) else ""


def _first_row(file: Path) -> dict[str, object]:
    """Return the first row of a table, in a form that does not depend on the file's format."""
    columns = next(read_chunks(file, bool)).columns
    labels = {name: normalize_label(next(iter(as_texts(cells[:1])), "")) for name, cells in columns.items()}
    return {name: f"{label:.5g}" if isinstance(label, float) else label for name, label in labels.items()}


def _sheet_splits(path: Path, source: DataProvenance) -> FileSplits[TableFile]:
    names = workbooks.sheet_names(path)
    splits = group_by_split([TableFile(path, {name: name}) for name in names], infer_splits(names), source)
    source.skip("only the first sheet is read", splits.train[1:])
    return FileSplits(splits.train[:1] or [TableFile(path)], splits.held_out)


def _array_splits(path: Path, source: DataProvenance) -> FileSplits[TableFile]:
    """Return arrays such as `x_train` and `x_test` as the column `x` of two tables."""
    names = arrays.array_names(path)
    parts: dict[str | None, dict[str, str]] = {}
    for name, split in zip(names, infer_splits(names), strict=True):
        parts.setdefault(split, {})[name] = strip_split_name(name) if split else name
    columns = {split: set(renames.values()) for split, renames in parts.items()}
    trained = columns.get("train") or columns.get(None, set())
    if not any(trained & columns.get(split, set()) for split in ("test", "val")):  # test_score is a column
        return FileSplits([TableFile(path)])
    return group_by_split([TableFile(path, renames) for renames in parts.values()], list(parts), source)
