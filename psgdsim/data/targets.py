"""Arrays of labels as classes or as numbers, and the reasons to doubt the classes of any data set."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from psgdsim.base.errors import DatasetError, format_list, format_value
from psgdsim.base.lazy import np
from psgdsim.data.base import Dataset
from psgdsim.data.report import class_counts
from psgdsim.data.source import DataProvenance

MAX_CLASSES: Final = 100
"""Whole numbers with more different values than this are numbers, unless a scenario says otherwise."""

MAX_UNSEEN_SHARE: Final = 0.1
"""The share of test samples that may have classes which training lacks, as a few rare classes give."""

_MIN_SAMPLES: Final = 5
"""Fewer samples make a class rare, and are no evidence of a mistake."""

_FEW_CLASSES: Final = 20
"""Up to this many whole numbers are plausible classes, such as grades, stars or codes, unless rare and far apart."""

_VERY_FEW_CLASSES: Final = 5
"""Up to this many are plausible classes even then, as in a tiny file."""


def are_whole(numbers: np.ndarray) -> bool:
    """Whether all numbers are whole."""
    return numbers.dtype.kind != "f" or not np.any(numbers % 1)


def are_quantities(labels: np.ndarray) -> bool:
    """Whether labels are floats with too many values for classes, which do not count a classifier's outputs."""
    if labels.dtype.kind != "f":
        return False
    values = np.unique(labels).tolist()
    return len(values) > MAX_CLASSES and not are_counted(values)


def repeat_like_classes(labels: np.ndarray) -> bool:
    """Whether most labels have a value that is not rare."""
    sizes = np.unique(labels, return_counts=True)[1]
    return bool(2 * sizes[sizes >= _MIN_SAMPLES].sum() > labels.size)


def are_counted(values: Sequence[float]) -> bool:
    """Whether sorted whole numbers count from 0 or 1, with few gaps."""
    return values[0] in (0, 1) and values[-1] - values[0] < 1.1 * len(values)


def known_rows(labels: np.ndarray, source: DataProvenance) -> np.ndarray:
    """Return the samples that have a label; record the others, and refuse infinite labels."""
    flat = labels.reshape(len(labels), -1)
    if labels.dtype.kind == "f":
        if num := np.isinf(flat).any(axis=1).sum():
            source.refuse(f"expected finite targets; got infinite ones in {num:,} samples")
        is_missing = np.isnan(flat).all(axis=1)
    else:
        is_missing = (flat == "").all(axis=1) if labels.dtype.kind == "U" else np.zeros(len(labels), bool)
    if is_missing.all():
        raise DatasetError("data: expected samples with a target; all targets are missing")
    source.drop("no target", is_missing.sum())
    return np.flatnonzero(~is_missing)


def without_one_hot(labels: np.ndarray) -> np.ndarray:
    """Return one label for each row of a single column, or of one-hot labels; other labels are unchanged."""
    if labels.ndim == 2 and labels.shape[1] == 1:
        return labels[:, 0]
    is_one_hot = labels.ndim == 2 and np.isin(labels, (0, 1)).all() and (labels.sum(axis=1) == 1).all()
    return labels.argmax(axis=1) if is_one_hot else labels


def as_numbers_to_predict(labels: np.ndarray, source: DataProvenance) -> tuple[np.ndarray, int]:
    """Return labels as the targets of a regression, and their width."""
    if labels.dtype.kind not in "biuf":
        raise DatasetError(f"data: the model predicts numbers, but a target is {format_value(str(labels.flat[0]))}")
    flat = labels.reshape(len(labels), -1).astype(np.float32)
    if num := np.isnan(flat).any(axis=1).sum():
        source.refuse(f"expected all {flat.shape[1]} targets of a sample; {num:,} samples lack some")
    source.target = "a number" if flat.shape[1] == 1 else f"{flat.shape[1]} numbers"
    return flat[:, 0] if flat.shape[1] == 1 else flat, flat.shape[1]


def class_problems(dataset: Dataset, *, has_own_loss: bool) -> Iterator[str]:
    """Yield the reasons why a data set's classes, which the scenario does not list, cannot be the ones meant."""
    source = dataset.source
    if source is None or not (counts := class_counts(dataset, len(source.classes)) if source.classes else []):
        return
    sizes = {name: train + test for name, (train, test) in zip(source.classes, counts, strict=True) if train + test}
    if source.are_classes_guessed:
        yield from _maybe_numbers(sizes, has_own_loss=has_own_loss)
    elif len(sizes) > _FEW_CLASSES and 2 * len(sizes) > sum(sizes.values()):
        yield (
            f"the target has a new word in most samples ({len(sizes):,} in {sum(sizes.values()):,}); expected classes: "
            "name another data.target, or list them in data.classes"
        )
    unseen = {name: test for name, (train, test) in zip(source.classes, counts, strict=True) if test and not train}
    num_unseen, num_test = sum(unseen.values()), sum(test for _, test in counts)
    if unseen and (num_unseen == num_test or num_unseen >= max(_MIN_SAMPLES, MAX_UNSEEN_SHARE * num_test)):
        trained = [name for name in sizes if name not in unseen]
        yield (
            f"{num_unseen:,} of {num_test:,} test samples have classes that training lacks: "
            f"{format_list([*unseen])}; it has {format_list(trained)}. Give the classes the same names, or list all "
            "in data.classes if they do differ"
        )


def _maybe_numbers(sizes: dict[str, int], *, has_own_loss: bool) -> Iterator[str]:
    """Yield why whole numbers, with these numbers of samples, may be quantities."""
    values = sorted(map(float, sizes))
    if has_own_loss:
        if values != list(range(len(values))):  # otherwise classes and numbers are the same values
            yield (
                f"{_describe_numbers(values)}, and only your loss knows what they are: write `data.predict: number` to "
                f"get them as they are, or `data.predict: class` for 0 to {len(values) - 1}"
            )
        return
    yield from unlikely_classes(values, sizes.values(), "write `data.predict: class`")


def unlikely_classes(values: Sequence[float], sizes: Iterable[int], remedy: str) -> Iterator[str]:
    """Yield why sorted whole numbers, with these numbers of samples, are no classes; `remedy` says that they are."""
    num_rare = sum(size < _MIN_SAMPLES for size in sizes)
    if len(values) > _FEW_CLASSES:
        are_unlikely = not are_counted(values) or 4 * num_rare > len(values)
    else:
        are_far_apart = values[-1] - values[0] > 2 * len(values)
        are_unlikely = len(values) > _VERY_FEW_CLASSES and are_far_apart and 2 * num_rare > len(values)
    if are_unlikely:
        yield (
            f"{_describe_numbers(values)}, which look like quantities, but the model classifies: choose a model for "
            f"numbers (predict='number' for your module, `loss: squared_error` for a built-in model), or {remedy}"
        )


def _describe_numbers(values: Sequence[float]) -> str:
    return f"the target has {len(values)} whole numbers from {values[0]:g} to {values[-1]:g}"
