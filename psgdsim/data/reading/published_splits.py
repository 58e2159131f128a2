"""Published splits: which files, folders, arrays or sheets are for training, and which are held out."""

from __future__ import annotations

import collections
import functools
import operator
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Generic, TypeVar

from psgdsim.base.errors import format_list
from psgdsim.data.source import DataProvenance

T = TypeVar("T")

COMPRESSION_SUFFIX: Final = re.compile(r"\.(gz|bz2|xz|lzma)$", re.IGNORECASE)

_SPLIT_NAMES: Final = (
    r"(?P<train>train(?:ing|val)?|trn)|(?P<test>test(?:ing)?|tst|t10k|holdout|heldout)|"
    r"(?P<val>val(?:id(?:ation|ate)?)?|dev(?:el)?|eval(?:uation)?)"
)
_SPLIT_WORD: Final = re.compile(rf"[xy]?(?:{_SPLIT_NAMES})(?:set|data|[xy])?")
_ANY_WORD: Final = re.compile(r"t10k|[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
_SPLIT_SUFFIXES: Final = {"t": "test", "te": "test", "tr": "train"}
"""As in LIBSVM's collection: `a9a` and `a9a.t`."""

_TEST_FOR_TRAIN: Final = tuple(
    (case(train), case(test))
    for train, test in (("training", "testing"), ("training", "test"), ("train", "test"))
    for case in (str.lower, str.title, str.upper)
)


def splits_in_name(name: str) -> list[str]:
    """Return `train`, `test` or `val` for each whole word of a name that denotes a split.

    Example:
        >>> [splits_in_name(name) for name in ("wiki.valid.raw", "a9a.t.bz2", "XTrain", "latest.csv")]
        [['val'], ['test'], ['train'], []]
    """
    splits = [
        str(match.lastgroup) for word in _ANY_WORD.findall(name) if (match := _SPLIT_WORD.fullmatch(word.lower()))
    ]
    _, dot, suffix = COMPRESSION_SUFFIX.sub("", name).rpartition(".")
    return [*splits, _SPLIT_SUFFIXES[suffix]] if dot and suffix in _SPLIT_SUFFIXES else splits


def parse_split_name(name: str) -> str | None:
    """Return `train`, `test` or `val` if the whole name means that split, and otherwise None."""
    return match.lastgroup if (match := _SPLIT_WORD.fullmatch(name.lower())) else None


def strip_split_name(name: str) -> str:
    """Remove the split from a name: `x` for `x_train`."""
    return re.sub(_SPLIT_NAMES, "", name, count=1, flags=re.IGNORECASE).strip("_-. ")


def infer_splits(names: Sequence[str]) -> list[str | None]:
    """Return the split of each relative path; a word in all paths, as in `speed_test_1`, is ignored."""
    words = [splits_in_name(name) for name in names]
    common = functools.reduce(operator.and_, map(collections.Counter, set(map(tuple, words)) or [()]))
    folders = [name.split("/")[:-1] for name in names]
    depth = next((i for i, level in enumerate(zip(*folders, strict=False)) if len(set(level)) > 1), None)
    depth = min(map(len, folders), default=0) if depth is None else depth
    splits: list[str | None] = []
    for path_words, parents in zip(words, folders, strict=True):
        for word in common.elements():
            path_words.remove(word)
        splits.append(next(filter(None, [*map(parse_split_name, parents[depth:]), *path_words]), None))
    return splits


@dataclass
class FileSplits(Generic[T]):
    """Files or parts of files, grouped by purpose.

    Args:
        train: the files to train on.
        held_out: the candidates for testing, the best first.
        has_test_path: whether the scenario names the only candidate.
    """

    train: list[T]
    held_out: list[list[T]] = field(default_factory=list)
    has_test_path: bool = False

    def choose_test_files(self, source: DataProvenance, has_labels: Callable[[list[T]], bool] = bool) -> list[T]:
        """Return the first candidate with labels, or nothing, and record the choice.

        Raises:
            ValueError: the candidate that the scenario names has no labels.
        """
        chosen: list[T] = []
        for candidate in self.held_out:
            if chosen:
                source.skip("another split is used for testing", candidate)
            elif has_labels(candidate):
                chosen = candidate
            elif self.has_test_path:
                raise ValueError(f"test_path: {format_list(candidate, 3)}: expected labels; they are absent or hidden")
            else:
                source.skip("no labels", candidate)
        source.use("train", self.train)
        source.use("test", chosen)
        return chosen

    def with_test_files(self, other: FileSplits[T], source: DataProvenance) -> FileSplits[T]:
        """Return these training files with the files of `test_path`, which are never trained on.

        Raises:
            ValueError: no file is left to train on.
        """
        test = other.held_out[0] if other.held_out else other.train
        test_paths = {Path(str(file)).resolve() for file in test}

        def without_test(files: list[T]) -> list[T]:
            return [file for file in files if Path(str(file)).resolve() not in test_paths]

        source.skip("test_path is used for testing", (file for files in self.held_out for file in without_test(files)))
        if not (train := without_test(self.train)):
            raise ValueError(f"test_path: expected other files than those to train on; got {format_list(test, 3)}")
        return FileSplits(train, [test], has_test_path=True)


def group_by_split(items: Sequence[T], splits: Sequence[str | None], source: DataProvenance) -> FileSplits[T]:
    """Group items by split; without a held-out split, all items are for training."""
    train, test, val, unnamed = (
        [item for item, split in zip(items, splits, strict=True) if split == wanted]
        for wanted in ("train", "test", "val", None)
    )
    if not (test or val) or len(items) in (len(test), len(val)):
        return FileSplits(list(items))
    if train:
        source.skip("in no split", unnamed)
        if 2 * len(unnamed) > len(items):
            source.refuse(
                f"most files are in no split, and would not be read: {format_list(unnamed, 3)}; add train or test to "
                "their names, or name the files to read as path and test_path"
            )
    elif not unnamed:
        source.guess(f"no split is named for training, so {format_list(val, 3)} is trained on")
        return FileSplits(val, [test])
    return FileSplits(train or unnamed, [files for files in (test, val) if files])


def files_by_split(files: Sequence[Path], folder: Path, source: DataProvenance) -> FileSplits[Path]:
    """Group the files in or below a folder by the split named in each path."""
    splits = infer_splits([file.relative_to(folder).as_posix() for file in files])
    if not any(splits):
        _refuse_pooled_test_file(files, source)
    return group_by_split(files, splits, source)


def _refuse_pooled_test_file(files: Sequence[Path], source: DataProvenance) -> None:
    """Refuse to train on both `datatraining.txt` and `datatest.txt`, whose splits are no whole words."""
    for file in files:
        if "train" in file.name.lower() and (test := find_test_file(file)) in files:
            source.refuse(
                f"{test} would be trained on: name {file.name} as data.path and it as data.test_path, or put _train "
                "and _test into the files' names"
            )
            return


def find_test_file(file: Path) -> Path | None:
    """Return the published test file beside a file to train on: `test.csv` for `train.csv`, `a9a.t` for `a9a`."""
    plain = COMPRESSION_SUFFIX.sub("", file.name)
    names = [f"{plain}.t{file.name[len(plain) :]}"]
    names += [file.name.replace(train, test) for train, test in _TEST_FOR_TRAIN]
    if plain.endswith(".data"):  # as in the UCI repository
        names.append(file.name.replace(".data", ".test"))
    if not file.is_file():
        return None
    others = (file.with_name(name) for name in names if name != file.name)
    return next(filter(Path.is_file, others), None)
