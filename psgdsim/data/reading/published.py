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

from psgdsim.base.errors import listed
from psgdsim.data.source import Source

T = TypeVar("T")

COMPRESSED: Final = re.compile(r"\.(gz|bz2|xz|lzma)$", re.IGNORECASE)

_NAMES: Final = (
    r"(?P<train>train(?:ing|val)?|trn)|(?P<test>test(?:ing)?|tst|t10k|holdout|heldout)|"
    r"(?P<val>val(?:id(?:ation|ate)?)?|dev(?:el)?|eval(?:uation)?)"
)
_WORD: Final = re.compile(rf"[xy]?(?:{_NAMES})(?:set|data|[xy])?")
_WORDS: Final = re.compile(r"t10k|[A-Z]?[a-z]+|[A-Z]+(?![a-z])")
_SUFFIXES: Final = {"t": "test", "te": "test", "tr": "train"}
"""As in LIBSVM's collection: `a9a` and `a9a.t`."""


def split_words(name: str) -> list[str]:
    """Return `train`, `test` or `val` for each whole word of a name that means one of them.

    Example:
        >>> [split_words(name) for name in ("wiki.valid.raw", "a9a.t.bz2", "XTrain", "latest.csv")]
        [['val'], ['test'], ['train'], []]
    """
    found = [str(each.lastgroup) for word in _WORDS.findall(name) if (each := _WORD.fullmatch(word.lower()))]
    _, dot, suffix = COMPRESSED.sub("", name).rpartition(".")
    return [*found, _SUFFIXES[suffix]] if dot and suffix in _SUFFIXES else found


def named_split(name: str) -> str | None:
    """Return `train`, `test` or `val` if the whole name means that split, and otherwise None."""
    return found.lastgroup if (found := _WORD.fullmatch(name.lower())) else None


def without_split(name: str) -> str:
    """Return a name without the split in it: `x` for `x_train`."""
    return re.sub(_NAMES, "", name, count=1, flags=re.IGNORECASE).strip("_-. ")


def splits_of(names: Sequence[str]) -> list[str | None]:
    """Return the split of each relative path; a word in all paths, as in `speed_test_1`, is ignored."""
    words = [split_words(name) for name in names]
    common = functools.reduce(operator.and_, map(collections.Counter, set(map(tuple, words)) or [()]))
    folders = [name.split("/")[:-1] for name in names]
    depth = next((i for i, level in enumerate(zip(*folders, strict=False)) if len(set(level)) > 1), None)
    depth = min(map(len, folders), default=0) if depth is None else depth
    found: list[str | None] = []
    for own, parents in zip(words, folders, strict=True):
        for word in common.elements():
            own.remove(word)
        found.append(next(filter(None, [*map(named_split, parents[depth:]), *own]), None))
    return found


@dataclass
class Splits(Generic[T]):
    """Files or parts of files, by their purpose.

    Args:
        train: the files to train on.
        held_out: the candidates for testing, the best first.
        is_given: whether the scenario names the only candidate.
    """

    train: list[T]
    held_out: list[list[T]] = field(default_factory=list)
    is_given: bool = False

    def test(self, source: Source, has_labels: Callable[[list[T]], bool] = bool) -> list[T]:
        """Return the first candidate with labels, or nothing, and record the choice.

        Raises:
            ValueError: the candidate that the scenario names has no labels.
        """
        chosen: list[T] = []
        for each in self.held_out:
            if chosen:
                source.skip("another split is used for testing", each)
            elif has_labels(each):
                chosen = each
            elif self.is_given:
                raise ValueError(f"test_path: {listed(each, 3)}: expected labels; they are absent or hidden")
            else:
                source.skip("no labels", each)
        source.use("train", self.train)
        source.use("test", chosen)
        return chosen

    def tested_with(self, other: Splits[T], source: Source) -> Splits[T]:
        """Return these training files with the files of `test_path`, which are never trained on.

        Raises:
            ValueError: no file is left to train on.
        """
        test = other.held_out[0] if other.held_out else other.train
        taken = {Path(str(each)).resolve() for each in test}

        def others(files: list[T]) -> list[T]:
            return [each for each in files if Path(str(each)).resolve() not in taken]

        source.skip("test_path is used for testing", (each for files in self.held_out for each in others(files)))
        if not (train := others(self.train)):
            raise ValueError(f"test_path: expected other files than those to train on; got {listed(test, 3)}")
        return Splits(train, [test], is_given=True)


def by_split(items: Sequence[T], splits: Sequence[str | None], source: Source) -> Splits[T]:
    """Group items by their splits; without a held-out split, all items are for training."""
    train, test, val, unnamed = (
        [item for item, split in zip(items, splits, strict=True) if split == wanted]
        for wanted in ("train", "test", "val", None)
    )
    if not (test or val) or len(items) in (len(test), len(val)):
        return Splits(list(items))
    if train:
        source.skip("in no split", unnamed)
        if 2 * len(unnamed) > len(items):
            source.warn("unread-files", f"most files are in no split, and are not read: {listed(unnamed, 3)}")
    elif not unnamed:
        source.warn("suspect-data", f"no split is named for training, so {listed(val, 3)} is trained on")
        return Splits(val, [test])
    return Splits(train or unnamed, [each for each in (test, val) if each])


def files_by_split(files: Sequence[Path], folder: Path, source: Source) -> Splits[Path]:
    """Group the files in or below a folder by the splits that their paths name."""
    return by_split(files, splits_of([file.relative_to(folder).as_posix() for file in files]), source)


def warn_of_test_file(file: Path, source: Source) -> None:
    """Warn if a file that is split at random has its published test file beside it."""
    plain = COMPRESSED.sub("", file.name)
    names = (f"{plain}.t{file.name[len(plain) :]}", file.name.replace("train", "test"))
    if name := next((name for name in names if name != file.name and file.with_name(name).exists()), None):
        source.warn("unread-files", f"{name} beside {file} is not read: to test with it, set test_path")
