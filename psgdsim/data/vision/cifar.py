"""CIFAR-10, read from its published archive."""

from __future__ import annotations

import io
import tarfile
from typing import Final

from psgdsim.base.lazy import np
from psgdsim.data.base import Dataset, DatasetPart, register_dataset
from psgdsim.data.preprocessing import CropPadding, PixelScale, preprocess_images, scale_pixels
from psgdsim.data.reading.download import load_or_download
from psgdsim.data.reading.files import DATA_DIR_VARIABLE, DataFile, search_folders
from psgdsim.data.splits import choose_rows
from psgdsim.data.vision.mnist import SubsetSize

ARCHIVE: Final = DataFile(
    "cifar-10-binary.tar.gz", 170_052_171, "c4a38c50a1bc5f3a1c5537f2155ab9d68f9f25eb1ed8d9ddda3db29a59bca1dd"
)
ADVICE: Final = (
    f"to get CIFAR-10: copy {ARCHIVE.name} into the folder cifar10 of ${DATA_DIR_VARIABLE} (kind: images reads its "
    "unpacked files)"
)


@register_dataset("cifar10")
def cifar10(
    subset: SubsetSize = None,
    scale: PixelScale = "unit",
    *,
    standardize: bool = False,
    crop: CropPadding = 0,
    flip: bool = False,
    download: bool = False,
) -> DatasetPart:
    """Load 60,000 colour images of 32 x 32 pixels: CIFAR-10.

    10 classes; 50,000 samples for training and 10,000 for testing. `cifar-10-binary.tar.gz` is searched in
    `$PSGDSIM_DATA_DIR` and its folder `cifar10`, and in `psgdsim/cifar10` of the user's cache folder. The archive's
    sha256 is checked. The usual augmentation is `crop: 4, flip: true`.

    Source: Krizhevsky, "Learning Multiple Layers of Features from Tiny Images", 2009.

    Args:
        subset: number of training samples, a fixed random subset; null for all.
        scale: `unit`, pixels from 0 to 1; `centered`, from -0.5 to 0.5.
        standardize: scale each channel to mean 0 and variance 1 over the training images.
        crop: in training, pad with this many black pixels, and crop to the original size at a random place.
        flip: in training, mirror half of the images left to right.
        download: fetch the archive (170 MB) into the cache folder if it is missing.
    """

    def load(_seed: int) -> Dataset:
        content = load_or_download("cifar10", ARCHIVE, search_folders("cifar10"), ADVICE, download=download)
        train, test = _read_records(content)
        train = train[choose_rows(subset, len(train), "cifar10")]
        data = Dataset(*_images_and_labels(train, scale), *_images_and_labels(test, scale), 10)
        return preprocess_images(data, scale, standardize=standardize, crop=crop, flip=flip)

    return DatasetPart(load)


def _read_records(content: bytes) -> list[np.ndarray]:
    """Return the rows for training and for testing: a label, then the red, green and blue planes."""
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        files = {member.name: file.read() for member in archive if (file := archive.extractfile(member))}
    splits = (b"".join(files[name] for name in sorted(files) if part in name) for part in ("data_batch", "test_batch"))
    return [np.frombuffer(data, np.uint8).reshape(-1, 1 + 3 * 32 * 32) for data in splits]


def _images_and_labels(records: np.ndarray, scale: PixelScale) -> tuple[np.ndarray, np.ndarray]:
    images = np.ascontiguousarray(np.moveaxis(records[:, 1:].reshape(-1, 3, 32, 32), 1, -1))
    return scale_pixels(images, 255, scale), records[:, 0].astype(np.int32)
