"""Image scaling, standardization, and augmentation with random crops and flips."""

from __future__ import annotations

import functools
from dataclasses import replace
from typing import Annotated, Any, Final, Literal

from pydantic import Field

from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Array, Key
from psgdsim.data.base import Dataset
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import StreamedRows, row_chunks

PixelScale = Literal["unit", "centered"]
CropPadding = Annotated[int, Field(ge=0, le=4096)]

MAX_MEASURED_VALUES: Final = 2**26
"""Above this many values in total, mean and standard deviation come from a fixed subset of the images."""


def scale_pixels(pixels: np.ndarray, largest: int, scale: PixelScale) -> np.ndarray:
    """Return integers from 0 to `largest` as float32: from 0 to 1, or `centered` from -0.5 to 0.5."""
    scaled = pixels.astype("float32")
    scaled /= largest
    if scale == "centered":
        scaled -= 0.5
    return scaled


def preprocess_images(data: Dataset, *, standardize: bool, crop: int, flip: bool) -> Dataset:
    """Apply the standardization and augmentation options that all image data sets share.

    Args:
        data: images of shape `(height, width)` or `(height, width, channels)`; arrays are changed in place.
        standardize: scale each channel to mean 0 and variance 1 over the training images.
        crop: in training, shift each image by up to this many pixels each way; the border is filled with black pixels.
        flip: in training, mirror each image left to right with probability 1/2.
    """
    data = replace(data, has_images=True)
    if not (standardize or crop or flip):
        return data
    mean, std, black = _channel_statistics(data.train_inputs)
    if standardize:
        train, test = (_standardize(images, mean, std) for images in (data.train_inputs, data.test_inputs))
        data = replace(data, train_inputs=train, test_inputs=test, pixel_moments=(mean, std))
        black = (black - mean) / std
    return replace(data, augment=functools.partial(_crop_and_flip, crop, flip, black)) if crop or flip else data


def _channel_statistics(images: Any) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return mean, standard deviation and minimum of each channel."""
    size = max(1, images[:1].size)
    ids = np.sort(fixed_permutation(len(images))[: max(1, MAX_MEASURED_VALUES // size)])
    channels = images.shape[3] if len(images.shape) == 4 else 1
    sums, minimum = np.zeros((2, channels)), np.inf
    for chunk in row_chunks(len(ids), 8 * size):
        pixels = images[ids[chunk]].reshape(-1, channels).astype(float)
        sums += [pixels.sum(axis=0), (pixels * pixels).sum(axis=0)]
        minimum = min(minimum, pixels.min())
    mean, square = sums / (len(ids) * size // channels)
    std = np.sqrt(np.where(square - mean**2 > 1e-12, square - mean**2, 1.0))
    return mean.astype(np.float32), std.astype(np.float32), np.full(channels, min(minimum, 0.0), np.float32)


def _standardize(images: Any, mean: np.ndarray, std: np.ndarray) -> Any:
    if isinstance(images, StreamedRows):
        return StreamedRows(lambda ids: (images[ids] - mean) / std, np.arange(len(images)))
    images -= mean
    images /= std
    return images


def _crop_and_flip(crop: int, flip: bool, black: np.ndarray, images: Array, _ids: Array, key: Key) -> Any:  # noqa: FBT001
    num, height, width = images.shape[:3]
    shifts, flips = jax.random.split(key)
    down, right = jax.random.randint(shifts, (2, num, 1), -crop, crop + 1)
    rows, columns = jnp.arange(height) + down, jnp.arange(width) + right
    if flip:
        columns = jnp.where(jax.random.bernoulli(flips, shape=(num, 1)), columns[:, ::-1], columns)
    rows, columns = rows[:, :, None], columns[:, None, :]
    is_inside = (rows >= 0) & (rows < height) & (columns >= 0) & (columns < width)
    moved = images[jnp.arange(num)[:, None, None], rows.clip(0, height - 1), columns.clip(0, width - 1)]
    return jnp.where(is_inside if images.ndim == 3 else is_inside[..., None], moved, black)
