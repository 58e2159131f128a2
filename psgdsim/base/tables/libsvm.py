"""The sparse format of LIBSVM and SVMlight: `label qid:1 index:value ... # comment`."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from psgdsim.base.errors import format_value
from psgdsim.base.lazy import np
from psgdsim.base.tables import cells
from psgdsim.base.tables.cells import Cells, TableChunk, TableReadOptions
from psgdsim.base.tables.dialect import NUM_HEAD_ROWS
from psgdsim.base.tables.lines import TextFileLines

SUFFIXES: Final = frozenset({".libsvm", ".svm", ".svmlight"})

MAX_FEATURES: Final = 2**17
MAX_CELLS: Final = 2**31
"""Limits of the dense matrix that the samples become."""

_MIN_ROWS: Final = 256
_NUMBER: Final = r"[+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?"
_LINE_START: Final = re.compile(rf"\s*(?:[^\s:;|\"]+\s+)?(?:qid:\S+|\d+:(?!0\d)(?:{_NUMBER}|nan))(?:\s+\d+:|\s*$|\s*#)")
_LABEL_ALONE: Final = re.compile(rf"\s*{_NUMBER}\s*(#.*)?")


class _SparseSample(NamedTuple):
    label: str
    qid: str
    indices: list[int]
    values: list[float]


def is_libsvm(head: str) -> bool:
    """Return whether the beginning of a text is in LIBSVM's format."""
    lines = [line for line in head.splitlines() if line.strip() and not line.lstrip().startswith("#")][:NUM_HEAD_ROWS]
    lines = [line for line in lines if not _LABEL_ALONE.fullmatch(line)]
    are_sparse = [bool(_LINE_START.match(line)) for line in lines]
    return 2 * sum(are_sparse) > len(lines) and (are_sparse[0] or any(line.count(":") > 2 for line in lines))


def feature_indices(paths: Iterable[Path]) -> range:
    """Return the feature indices of files that belong together: from 1, or from 0 if any file has that index.

    Raises:
        ValueError: a file is not valid or too large; the message begins with the path.
    """
    first, last, num_rows = 1, 0, 0
    for path in paths:
        for sample in _read_samples(path):
            first, last = min([first, *sample.indices]), max([last, *sample.indices])
            num_rows += 1
        if last > MAX_FEATURES or last * num_rows > MAX_CELLS:
            raise ValueError(
                f"{path}: LIBSVM data is made dense: expected at most {MAX_FEATURES} features and {MAX_CELLS} cells; "
                f"got {num_rows} samples of {last} features"
            )
    return range(first, last + 1)


def read_chunks(path: Path, options: TableReadOptions) -> Iterator[TableChunk]:
    """Yield the columns `label`, perhaps `qid`, and one for each index; an absent value is 0."""
    indices = options.indices or feature_indices([path])
    options.on_guess(f"the format is LIBSVM, with indices from {indices.start}")
    samples, has_qid = _read_samples(path), None
    while chunk := list(itertools.islice(samples, max(_MIN_ROWS, cells.CHUNK_NBYTES // (8 * len(indices) + 8)))):
        matrix = np.zeros((len(chunk), indices.stop))
        for row, sample in zip(matrix, chunk, strict=True):
            row[sample.indices] = sample.values
        has_qid = bool(chunk[0].qid) if has_qid is None else has_qid
        columns: dict[str, Cells] = {str(i): matrix[:, i] for i in indices}
        columns |= {"qid": [sample.qid for sample in chunk]} if has_qid else {}
        columns["label"] = [sample.label for sample in chunk]
        yield TableChunk(columns, target="label", group="qid" if has_qid else None)


def _read_samples(path: Path) -> Iterator[_SparseSample]:
    try:
        for number, line in enumerate(TextFileLines(path), start=1):
            if words := line.partition("#")[0].split():
                yield _parse_sample(number, words)
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def _parse_sample(number: int, words: list[str]) -> _SparseSample:
    label = "" if ":" in words[0] else words.pop(0)
    if "," in label:
        raise ValueError(
            f"{number}: expected one label in each line of LIBSVM data; got several, {format_value(label)}"
        )
    sample = _SparseSample(label, words.pop(0)[4:] if words and words[0].startswith("qid:") else "", [], [])
    for word in words:
        index, _, value = word.partition(":")
        try:
            sample.indices.append(int(index) if index.isdecimal() else int(word))
            sample.values.append(float(value))
        except ValueError:
            raise ValueError(
                f"{number}: expected index:value, as LIBSVM data has it; got {format_value(word)}"
            ) from None
    if len(set(sample.indices)) < len(words):
        raise ValueError(
            f"{number}: expected each index once in a line of LIBSVM data; got {format_value(' '.join(words))}"
        )
    return sample
