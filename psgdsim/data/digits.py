"""Handwritten digits: the default data set, which needs no download."""

from __future__ import annotations

from functools import lru_cache
from pathlib import Path

from psgdsim.base.lazy import np
from psgdsim.base.parts.aliases import RejectedAlias, also_called
from psgdsim.data.base import Dataset, DatasetPart, Known, register_dataset
from psgdsim.data.preprocessing import CropPadding, PixelScale, preprocess_images, scale_pixels
from psgdsim.data.reading.files import DataFile
from psgdsim.data.splits import split_rows_at

NUM_TRAIN = 1437
LARGEST_PIXEL = 16

PATH = Path(__file__).with_name("digits.csv.gz")
FILE = DataFile("digits.csv", 264_712, "6ebb3d2fee246a4e99363262ddf8a00a3c41bee6014c373ed9d9216ba7f651b8")


@register_dataset("digits")
@also_called(keys={"test_share test_size": RejectedAlias("its test samples are fixed; remove it")})
def digits(
    scale: PixelScale = "unit", *, standardize: bool = False, crop: CropPadding = 0, flip: bool = False
) -> DatasetPart:
    """Load 1,797 handwritten digits of 8 x 8 pixels; they come with psgdsim.

    10 classes; a fixed permutation selects 1,437 samples for training and 360 for testing.

    Source: Alpaydin and Kaynak, "Optical Recognition of Handwritten Digits", UCI Machine Learning Repository, 1998, its
    test set, https://doi.org/10.24432/C50P49, CC BY 4.0.

    Args:
        scale: `unit`, pixels from 0 to 1; `centered`, from -0.5 to 0.5.
        standardize: scale each channel to mean 0 and variance 1 over the training images.
        crop: in training, pad with this many black pixels, and crop to the original size at a random place.
        flip: in training, mirror half of the images left to right.
    """

    def load(_seed: int) -> Dataset:
        rows = _parse_rows(FILE.read(PATH))
        images = scale_pixels(rows[:, :-1].reshape(-1, 8, 8), LARGEST_PIXEL, scale)
        data = split_rows_at(images, rows[:, -1].astype(np.int32), NUM_TRAIN, num_outputs=10)
        return preprocess_images(data, scale, standardize=standardize, crop=crop, flip=flip)

    return DatasetPart(load, Known("classes", NUM_TRAIN))


@lru_cache(maxsize=1)
def _parse_rows(content: bytes) -> np.ndarray:
    """Return the pixels and the label of each digit; every run of a sweep asks for them."""
    rows = np.loadtxt(content.decode("ascii").splitlines(), delimiter=",", dtype=np.uint8)
    rows.flags.writeable = False
    return rows
