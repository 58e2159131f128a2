"""The files, arrays and sheets that make up a table, by split."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from psgdsim.base.errors import listed
from psgdsim.base.tables import arrays, leaf, workbooks
from psgdsim.base.tables.formats import format_of
from psgdsim.data.reading.files import is_documentation, listed_files
from psgdsim.data.reading.published import (
    COMPRESSED,
    Splits,
    by_split,
    files_by_split,
    splits_of,
    warn_of_test_file,
    without_split,
)
from psgdsim.data.source import Source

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

_RANKS: Final = {suffix: rank for rank, suffixes in enumerate(_FORMATS) for suffix in suffixes}
_NO_TABLE: Final = re.compile(r".*\.(png|jpe?g|gif|svg|pdf|html?|py|sh|r|ipynb|ya?ml|toml|log|zip|tar|tgz|docx?)")


@dataclass(frozen=True)
class TableFile:
    """A table file, or selected sheets or arrays of it; see `Options.parts`."""

    path: Path
    parts: Mapping[str, str] = field(default_factory=dict)

    def __str__(self) -> str:
        return f"{self.path} ({', '.join(self.parts)})" if self.parts else str(self.path)


def find_tables(path: str, test_path: str | None, source: Source) -> Splits[TableFile]:
    """Return the tables to read in a file or folder, by split, and record the skipped files.

    Raises:
        ValueError: there is no table; the message begins with the path.
    """
    found = _found(Path(path), source)
    if test_path is not None:
        return found.tested_with(_found(Path(test_path), source), source)
    if not found.held_out and Path(path).is_file():
        warn_of_test_file(Path(path), source)
    return found


def _found(path: Path, source: Source) -> Splits[TableFile]:
    if not path.is_dir():
        kind = format_of(path)
        if kind == "xlsx":
            return _sheets(path, source)
        return _arrays(path, source) if kind == "numpy" else Splits([TableFile(path)])
    found = files_by_split(leaf_files(path, source) or _tables_in(path, source), path, source)
    train, *held_out = ([*map(TableFile, _of_one_format(each, source))] for each in (found.train, *found.held_out))
    return Splits(train, held_out)


def leaf_files(folder: Path, source: Source) -> list[Path]:
    """Return `leaf.split_files`, and record what else the folder has, without listing FEMNIST's raw images."""
    files = leaf.split_files(folder)
    if files:
        others = {*folder.iterdir(), *(each for parent in {file.parent for file in files} for each in parent.iterdir())}
        source.skip("in no split", sorted(others - {*files, *(file.parent for file in files)}))
    return files


def _tables_in(folder: Path, source: Source) -> list[Path]:
    files = listed_files(folder, source)
    tables = [file for file in files if not is_documentation(file) and not _NO_TABLE.fullmatch(file.name.lower())]
    if any(_rank(file) < len(_FORMATS) for file in tables):  # then a .txt file is a note, unless it is LIBSVM data
        tables = [file for file in tables if _rank(file) < len(_FORMATS) or _is_libsvm(file)]
    if not tables:
        got = listed([file.name for file in files], 3) or "no files"
        raise ValueError(f"{folder}: expected tables in this folder, such as CSV or Parquet files; got {got}")
    source.skip("not a table", sorted(set(files) - set(tables)))
    return tables


def _rank(file: Path) -> int:
    return _RANKS.get(Path(COMPRESSED.sub("", file.name)).suffix.lower(), len(_FORMATS))


def _is_libsvm(file: Path) -> bool:
    try:
        return format_of(file) == "libsvm"
    except ValueError:
        return False


def _of_one_format(files: Sequence[Path], source: Source) -> list[Path]:
    """Return the files of one split in the best of their formats: the others are usually copies or metadata."""
    best = min(map(_rank, files))
    used = [file for file in files if _rank(file) == best]
    others = [file for file in files if _rank(file) != best]
    source.skip("another format is read", others)
    stems = {file.name.partition(".")[0] for file in used}
    if odd := [file for file in others if file.name.partition(".")[0] not in stems]:
        source.warn("unread-files", f"only files in the format of {used[0].name} are read, not {listed(odd, 3)}")
    return used


def _sheets(path: Path, source: Source) -> Splits[TableFile]:
    names = workbooks.sheet_names(path)
    found = by_split([TableFile(path, {name: name}) for name in names], splits_of(names), source)
    source.skip("only the first sheet is read", found.train[1:])
    return Splits(found.train[:1] or [TableFile(path)], found.held_out)


def _arrays(path: Path, source: Source) -> Splits[TableFile]:
    """Return arrays such as `x_train` and `x_test` as the column `x` of two tables."""
    names = arrays.array_names(path)
    parts: dict[str | None, dict[str, str]] = {}
    for name, split in zip(names, splits_of(names), strict=True):
        parts.setdefault(split, {})[name] = without_split(name) if split else name
    columns = {split: set(each.values()) for split, each in parts.items()}
    trained = columns.get("train") or columns.get(None, set())
    if not any(trained & columns.get(split, set()) for split in ("test", "val")):  # test_score is a column
        return Splits([TableFile(path)])
    return by_split([TableFile(path, each) for each in parts.values()], list(parts), source)
