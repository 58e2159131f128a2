"""The sparse format of LIBSVM and SVMlight: `label qid:1 index:value ... # comment`."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from psgdsim.base.errors import shown
from psgdsim.base.lazy import np
from psgdsim.base.tables import cells
from psgdsim.base.tables.cells import Cells, Options, Piece
from psgdsim.base.tables.dialect import HEAD
from psgdsim.base.tables.lines import Lines

SUFFIXES: Final = frozenset({".libsvm", ".svm", ".svmlight"})

MAX_FEATURES: Final = 2**17
MAX_CELLS: Final = 2**31
"""Limits of the dense matrix that the samples become."""

_MIN_ROWS: Final = 256
_NUMBER: Final = r"[+-]?(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?"
_BEGIN: Final = re.compile(rf"\s*(?:[^\s:;|\"]+\s+)?(?:qid:\S+|\d+:(?!0\d)(?:{_NUMBER}|nan))(?:\s+\d+:|\s*$|\s*#)")
_LABEL_ALONE: Final = re.compile(rf"\s*{_NUMBER}\s*(#.*)?")


class _Sample(NamedTuple):
    label: str
    qid: str
    indices: list[int]
    values: list[float]


def is_libsvm(begin: str) -> bool:
    """Return whether the beginning of a text is in LIBSVM's format."""
    lines = [line for line in begin.splitlines() if line.strip() and not line.lstrip().startswith("#")][:HEAD]
    lines = [line for line in lines if not _LABEL_ALONE.fullmatch(line)]
    are_sparse = [bool(_BEGIN.match(line)) for line in lines]
    return 2 * sum(are_sparse) > len(lines) and (are_sparse[0] or any(line.count(":") > 2 for line in lines))


def indices_in(paths: Iterable[Path]) -> range:
    """Return the feature indices of files that belong together: from 1, or from 0 if any file has that index.

    Raises:
        ValueError: a file is not valid or too large; the message begins with its path.
    """
    first, last, num_rows = 1, 0, 0
    for path in paths:
        for sample in _samples(path):
            first, last = min([first, *sample.indices]), max([last, *sample.indices])
            num_rows += 1
        if last > MAX_FEATURES or last * num_rows > MAX_CELLS:
            raise ValueError(
                f"{path}: LIBSVM data is made dense: expected at most {MAX_FEATURES} features and {MAX_CELLS} cells; "
                f"got {num_rows} samples of {last} features"
            )
    return range(first, last + 1)


def pieces(path: Path, options: Options) -> Iterator[Piece]:
    """Yield the columns `label`, perhaps `qid`, and one for each index; an absent value is 0."""
    indices = options.indices or indices_in([path])
    options.guess(f"the format is LIBSVM, with indices from {indices.start}")
    samples, has_qid = _samples(path), None
    while some := list(itertools.islice(samples, max(_MIN_ROWS, cells.PIECE_NBYTES // (8 * len(indices) + 8)))):
        matrix = np.zeros((len(some), indices.stop))
        for row, sample in zip(matrix, some, strict=True):
            row[sample.indices] = sample.values
        has_qid = bool(some[0].qid) if has_qid is None else has_qid
        columns: dict[str, Cells] = {str(i): matrix[:, i] for i in indices}
        columns |= {"qid": [each.qid for each in some]} if has_qid else {}
        columns["label"] = [each.label for each in some]
        yield Piece(columns, target="label", group="qid" if has_qid else None)


def _samples(path: Path) -> Iterator[_Sample]:
    try:
        for number, line in enumerate(Lines(path), start=1):
            if words := line.partition("#")[0].split():
                yield _sample(number, words)
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def _sample(number: int, words: list[str]) -> _Sample:
    label = "" if ":" in words[0] else words.pop(0)
    if "," in label:
        raise ValueError(f"{number}: expected one label in each line of LIBSVM data; got several, {shown(label)}")
    sample = _Sample(label, words.pop(0)[4:] if words and words[0].startswith("qid:") else "", [], [])
    for word in words:
        index, _, value = word.partition(":")
        try:
            sample.indices.append(int(index) if index.isdecimal() else int(word))
            sample.values.append(float(value))
        except ValueError:
            raise ValueError(f"{number}: expected index:value, as LIBSVM data has it; got {shown(word)}") from None
    if len(set(sample.indices)) < len(words):
        raise ValueError(f"{number}: expected each index once in a line of LIBSVM data; got {shown(' '.join(words))}")
    return sample
