"""The arrays of the argument `data=` for a user's own module, which gets them as from a `TensorDataset`."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import DatasetError
from psgdsim.base.lazy import np
from psgdsim.base.tables.arrays import map_arrays
from psgdsim.data.base import DataDemand, Dataset
from psgdsim.data.hold_out import HoldOut
from psgdsim.data.labels import number_classes
from psgdsim.data.source import DataProvenance
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import some_rows
from psgdsim.data.targets import (
    are_counted,
    are_quantities,
    are_whole,
    as_numbers_to_predict,
    known_rows,
    without_one_hot,
)

MAX_OUTPUTS: Final = 2**20
"""Larger labels are codes, and no indices of a module's outputs."""


def load_passed(
    path: str,
    hold_out: HoldOut,
    demand: DataDemand,
    predict: str | None,
    *,
    in_order: bool = False,
    stream: bool | None = None,
) -> Dataset:
    """Return the samples in a file of `save_samples`; only their number types change, to those of 32 bits."""
    try:
        arrays = map_arrays(Path(path))
        suffixes = ["_train", "_test"] if "x_test" in arrays else [""]
        inputs, labels = ([arrays[name + suffix] for suffix in suffixes] for name in "xy")
    except (ValueError, KeyError) as error:
        raise DatasetError(f"data: as_passed: expected the arrays that psgdsim has saved; {error}") from None
    source = DataProvenance(target="y, as passed")
    source.use("train", [path])
    all_labels = np.concatenate(labels)
    rows = known_rows(all_labels, source)
    kind = {"class": "classes", "number": "numbers", None: demand.targets}[predict]
    if kind == "classes" and predict is None and all_labels.ndim == 1 and are_quantities(all_labels[rows]):
        kind = "numbers"  # as in a table
    targets, num_outputs = _targets(all_labels[rows], kind, source)
    source.are_classes_guessed &= predict is None
    if source.are_classes_guessed and (all_labels.dtype.kind == "f" or not are_counted(np.unique(targets).tolist())):
        source.guess("the target's whole numbers are classes (predict: class)")
    if targets.dtype.kind != "f":
        source.derive("classes", "the classes", "[NAME, ...]")
    num_train = len(labels[0])
    if len(inputs) > 1:
        source.use("test", [path])
        train, test = np.flatnonzero(rows < num_train), np.flatnonzero(rows >= num_train)
    else:
        order = np.arange(len(rows)) if in_order else fixed_permutation(len(rows))
        train, test = hold_out.split(order, None, source)
    dtype = _input_dtype(inputs, demand)
    train_inputs = some_rows(lambda ids: inputs[0][ids].astype(dtype), rows[train], stream=stream)
    test_rows = rows[test] - (num_train if len(inputs) > 1 else 0)
    test_inputs = some_rows(lambda ids: inputs[-1][ids].astype(dtype), test_rows, stream=stream)
    if demand.targets is None and targets.ndim > 1:  # a language model has an output for each token that it reads, too
        num_outputs = max(num_outputs, *(int(array.max()) + 1 for array in inputs))
    samples = train_inputs, targets[train], test_inputs, targets[test]
    return Dataset(*samples, num_outputs, source=source, has_images=demand.moves_channels, is_as_passed=True)


def _input_dtype(inputs: list[np.ndarray], demand: DataDemand) -> Any:
    if not (demand.takes_integers and all(array.dtype.kind in "biu" for array in inputs)):
        return np.float32
    if all(array.dtype == np.uint8 for array in inputs):
        return np.uint8
    return np.int32 if all(map(_fits_int32, inputs)) else np.float32


def _fits_int32(array: np.ndarray) -> bool:
    limits = np.iinfo(np.int32)
    return bool(limits.min <= array.min() and array.max() <= limits.max)


def _targets(labels: np.ndarray, kind: str | None, source: DataProvenance) -> tuple[np.ndarray, int]:
    """Return the targets in the form that the model's loss takes, and the number of outputs."""
    are_words = labels.dtype.kind in "US"
    if kind == "numbers":
        return as_numbers_to_predict(labels, source)
    if kind != "classes" and not are_words:  # tokens, or whatever the user's loss takes
        if labels.dtype.kind == "f" or not _fits_int32(labels):
            return labels.astype(np.float32), labels[0].size
        return labels.astype(np.int32), max(1, int(labels.max()) + 1)
    labels = without_one_hot(labels)
    if labels.ndim > 1 and labels.dtype.kind != "f":
        raise DatasetError(
            f"data: y: expected one class for each sample; got the shape {labels.shape}: give the model a loss of your "
            "own, or predict='number'"
        )
    if labels.ndim > 1 or not (are_words or are_whole(labels)):
        return as_numbers_to_predict(labels, source)  # the model follows, or says what to write
    source.are_classes_guessed = not are_words
    if are_words or labels.min() < 0 or labels.max() >= MAX_OUTPUTS:
        source.classes, numbers = number_classes(labels, source)
        return numbers, len(source.classes)
    source.classes = [str(label) for label in range(int(labels.max()) + 1)]
    return labels.astype(np.int32), len(source.classes)
