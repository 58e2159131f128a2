"""Make a data set of images that have been read: scale the pixels, number the classes, and hold out test samples."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import DatasetError
from psgdsim.base.lazy import np
from psgdsim.data.base import Dataset
from psgdsim.data.hold_out import HoldOut
from psgdsim.data.labels import number_classes
from psgdsim.data.preprocessing import PixelScale, scale_pixels
from psgdsim.data.source import DataProvenance
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import StreamedRows, some_rows
from psgdsim.data.targets import are_whole, as_numbers_to_predict, known_rows
from psgdsim.data.vision.leaf_images import FEMNIST_CLASSES, is_femnist

WHITE: Final = 255

_MAX_SCALED_PIXEL: Final = 16
"""Larger pixels have been neither scaled nor standardized."""

_MIN_SIDE: Final = 4
"""Narrower arrays of whole numbers are rather sequences of counts."""

_NUM_INSPECTED: Final = 256
"""The number of images from which the range of the pixels is taken."""


class LabelledImages(NamedTuple):
    """Images and their labels.

    Args:
        images: `(rows, height, width)` or `(rows, height, width, channels)`.
        labels: one row for each image.
        names: the names of the folders, files or arrays that the images come from.
        users: the name of each image's user, in LEAF's files.
        are_files: whether the images were decoded from image files, instead of being arrays.
    """

    images: np.ndarray | StreamedRows
    labels: np.ndarray
    names: Sequence[str] = ()
    users: np.ndarray | None = None
    are_files: bool = False


class SampleOptions(NamedTuple):
    """The arguments of `images` that turn images into samples."""

    scale: PixelScale | None
    hold_out: HoldOut
    predict: str | None
    classes: Sequence[str]
    stream: bool | None


class ImageSamples(NamedTuple):
    """A data set before any standardization, and what that needs to know about it."""

    data: Dataset
    has_numbered_classes: bool
    has_large_values: bool
    is_centered: bool


def make_samples(
    train: LabelledImages, test: LabelledImages | None, options: SampleOptions, source: DataProvenance
) -> ImageSamples:
    """Return the samples of the images to train on, and of those to test with if the data has any."""
    if test is not None and train.labels.shape[1:] != test.labels.shape[1:]:
        shapes = f"{train.labels.shape[1:]} in training and {test.labels.shape[1:]} in the test"
        raise DatasetError(f"data images: expected labels of one shape; got {shapes}")
    labels = train.labels if test is None else np.concatenate([train.labels, test.labels])
    rows = known_rows(labels, source)
    targets, num_outputs = _targets(labels[rows], options, source, has_users=train.users is not None)
    groups = _user_groups(train, test, source)
    num = len(train.labels)
    if test is None:
        train_ids, test_ids = options.hold_out.split(fixed_permutation(len(rows)), groups, source)
    else:
        train_ids, test_ids = np.flatnonzero(rows < num), np.flatnonzero(rows >= num)
    are_bytes, is_large = _pixel_range(train.images)
    scale = options.scale if are_bytes else None
    if scale is not None and train.images.dtype != np.uint8:
        source.guess(f"the whole numbers of type {train.images.dtype} are pixels from 0 to {WHITE} (scale: {scale})")

    def pixels(split: LabelledImages, indices: np.ndarray) -> Any:
        has_bytes = are_bytes if split.images.dtype == train.images.dtype else _pixel_range(split.images)[0]
        own_scale = options.scale if has_bytes else None
        return some_rows(lambda ids: _as_floats(split.images[ids], own_scale, source), indices, stream=options.stream)

    held_out = pixels(train, rows[test_ids]) if test is None else pixels(test, rows[test_ids] - num)
    data = Dataset(pixels(train, rows[train_ids]), targets[train_ids], held_out, targets[test_ids], num_outputs)
    unit = 1 if scale is None else WHITE
    data = replace(data, source=source, pixel_unit=None if train.are_files else unit)
    if groups is not None:
        source.target += "; groups by user"
        test_groups = None if len(groups) < len(targets) else groups[test_ids]
        data = replace(data, train_groups=groups[train_ids], test_groups=test_groups)
    has_large_values = is_large and not are_bytes and options.scale is not None
    return ImageSamples(data, labels.dtype.kind in "iuf", has_large_values, scale == "centered")


def _targets(
    labels: np.ndarray, options: SampleOptions, source: DataProvenance, *, has_users: bool
) -> tuple[np.ndarray, int]:
    """Return class numbers or numbers to predict, as the scenario or the model asks, and the number of outputs."""
    demand = options.hold_out.demand
    is_open = options.predict is None and not options.classes
    if options.predict == "number" or (is_open and demand is not None and demand.targets == "numbers"):
        return as_numbers_to_predict(_parse_numbers(labels), source)
    if is_open and labels.dtype.kind in "biuf" and (labels.ndim > 1 or not are_whole(labels)):
        return as_numbers_to_predict(labels, source)
    if labels.ndim > 1:
        raise DatasetError(f"data images: expected one class for each image; got labels of the shape {labels.shape}")
    source.classes, numbers = number_classes(labels, source, options.classes)
    source.are_classes_guessed = is_open and labels.dtype.kind in "iuf"
    if has_users and len(source.classes) < FEMNIST_CLASSES and is_femnist(np.unique(labels)):
        source.guess(f"the data is FEMNIST's, of whose {FEMNIST_CLASSES} classes {len(source.classes)} occur")
        source.classes, numbers = list(map(str, range(FEMNIST_CLASSES))), labels.astype(np.int32)
        source.are_classes_guessed = False
    return numbers, len(source.classes)


def _parse_numbers(labels: np.ndarray) -> np.ndarray:
    """Return labels as numbers if they are, such as folders that are named after ages."""
    try:
        return labels.astype(float)
    except ValueError:
        return labels


def _pixel_range(images: np.ndarray | StreamedRows) -> tuple[bool, bool]:
    """Return whether pixels are the values of bytes, and whether they are too large to have been scaled."""
    if images.dtype == np.uint8:
        return True, True
    some = images[np.linspace(0, len(images) - 1, min(len(images), _NUM_INSPECTED)).astype(int)]
    values = some[np.isfinite(some)]
    low, high = float(values.min(initial=0)), float(values.max(initial=0))
    is_large = max(-low, high) > _MAX_SCALED_PIXEL
    is_picture = min(images.shape[1:3]) >= _MIN_SIDE
    return is_large and is_picture and low >= 0 and high <= WHITE and are_whole(values), is_large


def _as_floats(values: np.ndarray, scale: PixelScale | None, source: DataProvenance) -> np.ndarray:
    if values.dtype.kind == "f" and not np.isfinite(values).all():
        source.refuse("expected finite pixels; got missing, masked or infinite ones: replace them")
    return values.astype("float32") if scale is None else scale_pixels(values, WHITE, scale)


def _user_groups(train: LabelledImages, test: LabelledImages | None, source: DataProvenance) -> np.ndarray | None:
    """Return the users of the images that have one, numbered by first occurrence."""
    if train.users is None:
        return None
    users = [*train.users, *(() if test is None or test.users is None else test.users)]
    source.groups = [*dict.fromkeys(users)]
    numbers = {user: number for number, user in enumerate(source.groups)}
    return np.array([numbers[user] for user in users], np.int32)
