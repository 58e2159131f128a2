"""Image scaling, standardization, and augmentation with random crops and flips."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated, Any, Final, Literal

import msgspec
from pydantic import Field

from psgdsim.base.errors import DatasetError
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


class ImageOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The standardization and augmentation options that all image data sets share.

    Attributes:
        standardize: scale each channel to mean 0 and variance 1 over the training images.
        crop: in training, shift each image by up to this many pixels each way; the border is filled with black pixels.
        flip: in training, mirror each image left to right with probability 1/2.
        scales: the mean and the standard deviation of each channel, instead of those of the training images.
        is_centered: whether the reader has subtracted 0.5 from pixels between 0 and 1.
    """

    standardize: bool
    crop: int
    flip: bool
    scales: tuple[tuple[float, float], ...] = ()
    is_centered: bool = False

    @property
    def changes_pixels(self) -> bool:
        """Whether any option is set."""
        return bool(self.standardize or self.crop or self.flip)

    def check_channels(self, shape: Sequence[int]) -> None:
        """Raise `DatasetError` unless the scales fit images of a shape."""
        if len(self.scales) not in (0, channels := _num_channels(shape)):
            raise DatasetError(
                f"data images: scales: expected one for each of {channels} channels; got {len(self.scales)}"
            )


class PixelMoments(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The training images: their number, the value of black, and each channel's mean and mean square, if needed."""

    num_images: int
    black: float
    means: tuple[float, ...] = ()
    squares: tuple[float, ...] = ()

    @classmethod
    def merge(cls, parts: Sequence[PixelMoments]) -> PixelMoments:
        """Return the moments of the pooled images."""
        sizes = [part.num_images for part in parts]
        means, squares = np.average([[part.means, part.squares] for part in parts], axis=0, weights=sizes).tolist()
        return cls(sum(sizes), min(part.black for part in parts), tuple(means), tuple(squares))

    def disclosed(self) -> list[str]:
        """Return the line for `SampleSummary.disclosed`."""
        pairs = (
            f", a channel's mean {a:g} and mean square {b:g}" for a, b in zip(self.means, self.squares, strict=True)
        )
        return [f"the pixels: black is {self.black:g}{''.join(pairs)}"]


def preprocess_images(data: Dataset, scale: PixelScale, *, standardize: bool, crop: int, flip: bool) -> Dataset:
    """Apply `ImageOptions` to images `(height, width)` or `(height, width, channels)`; arrays are changed in place."""
    options = ImageOptions(standardize, crop, flip, is_centered=scale == "centered")
    return transform_images(
        data, options, measure_pixels(data.train_inputs, options) if options.changes_pixels else None
    )


def transform_images(data: Dataset, options: ImageOptions, pixels: PixelMoments | None) -> Dataset:
    """Apply the options, given the moments of the training images if the options change any pixel."""
    shift = 0.5 if options.is_centered else 0.0
    data = replace(data, has_images=True, pixel_moments=(shift, 1.0))
    if pixels is None:
        return data
    black = np.full(_num_channels(data.input_shape), pixels.black, np.float32)
    if options.standardize:
        mean, std = np.array(options.scales, np.float32).T if options.scales else _mean_and_std(pixels)
        train, test = (_standardize(images, mean, std) for images in (data.train_inputs, data.test_inputs))
        data = replace(data, train_inputs=train, test_inputs=test, pixel_moments=(mean + shift, std))
        black = (black - mean) / std
    crop, flip = options.crop, options.flip
    return replace(data, augment=functools.partial(_crop_and_flip, crop, flip, black)) if crop or flip else data


def _num_channels(shape: Sequence[int]) -> int:
    return shape[2] if len(shape) == 3 else 1


def _mean_and_std(pixels: PixelMoments) -> tuple[np.ndarray, np.ndarray]:
    mean, square = np.array([pixels.means, pixels.squares])
    std = np.sqrt(np.where(square - mean**2 > 1e-12, square - mean**2, 1.0))
    return mean.astype(np.float32), std.astype(np.float32)


def measure_pixels(images: Any, options: ImageOptions) -> PixelMoments:
    """Return the moments of images, as far as the options need them."""
    size = max(1, images[:1].size)
    ids = np.sort(fixed_permutation(len(images))[: max(1, MAX_MEASURED_VALUES // size)])
    channels = _num_channels(images.shape[1:])
    sums, black = np.zeros((2, channels)), 0.0
    for chunk in row_chunks(len(ids), 8 * size):
        pixels = images[ids[chunk]].reshape(-1, channels).astype(float)
        sums += [pixels.sum(axis=0), (pixels * pixels).sum(axis=0)]
        black = min(black, float(pixels.min())) if options.crop else black
    if options.scales or not options.standardize:
        return PixelMoments(len(images), black)
    means, squares = (sums / (len(ids) * size // channels)).tolist()
    return PixelMoments(len(images), black, tuple(means), tuple(squares))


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
