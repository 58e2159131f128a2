"""MNIST and Fashion-MNIST, read from idx files."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from psgdsim.base.lazy import np
from psgdsim.base.parts.aliases import also_called
from psgdsim.data.base import Dataset, DatasetPart, register_dataset
from psgdsim.data.preprocessing import CropPadding, PixelScale, preprocess_images, scale_pixels
from psgdsim.data.reading.download import load_or_download
from psgdsim.data.reading.files import DATA_DIR_VARIABLE, DataFile, search_folders
from psgdsim.data.reading.idx import parse_idx
from psgdsim.data.splits import choose_rows, split_rows_at

SubsetSize = Annotated[int, Field(ge=1)] | None
MnistSplit = Literal["standard", "t10k"]

T10K_TRAIN = 8000
"""The number of training samples among the 10,000 of split `t10k`; the rest are test samples."""

IMAGES_NBYTES = {"train": 16 + 60_000 * 28 * 28, "t10k": 16 + 10_000 * 28 * 28}
LABELS_NBYTES = {"train": 8 + 60_000, "t10k": 8 + 10_000}

MNIST_SHA256 = {
    "train-images": "ba891046e6505d7aadcbbe25680a0738ad16aec93bde7f9b65e87a2fc25776db",
    "train-labels": "65a50cbbf4e906d70832878ad85ccda5333a97f0f4c3dd2ef09a8a9eef7101c5",
    "t10k-images": "0fa7898d509279e482958e8ce81c8e77db3f2f8254e26661ceb7762c4d494ce7",
    "t10k-labels": "ff7bcfd416de33731a308c3f266cc351222c34898ecbeaf847f06e48f7ec33f2",
}
FASHION_MNIST_SHA256 = {
    "train-images": "c59f468a2f672dc815687fe0f83887768d799fd8a3f3276145d20f83aa44d888",
    "train-labels": "bad3541b69d912435c50bb6ba87bec294ff4f6a2e1246121d8633921760443d9",
    "t10k-images": "5b4141f0afbad91edebe8549f8fcffe087ea10ca49f1dbef5c9a5cd8815ce37b",
    "t10k-labels": "0402a96d92fd2663957122ceb108a494c5af83dab82d92729df917d7dec38c34",
}

SYSTEM_FOLDERS = {"mnist": (), "fashion_mnist": ("/usr/share/datasets/fashion-mnist",)}
"""Where packages of the operating system put a data set; the second is Debian's."""

ADVICE = {
    "mnist": "to get MNIST: copy its four idx.gz files, from any mirror, into the folder mnist of "
    f"${DATA_DIR_VARIABLE}",
    "fashion_mnist": "to get Fashion-MNIST: install Debian's package dataset-fashion-mnist, or copy its "
    f"four idx.gz files, from any mirror, into the folder fashion_mnist of ${DATA_DIR_VARIABLE}",
}


@register_dataset("mnist")
def mnist(
    subset: SubsetSize = None,
    split: MnistSplit = "standard",
    scale: PixelScale = "unit",
    *,
    standardize: bool = False,
    crop: CropPadding = 0,
    flip: bool = False,
    download: bool = False,
) -> DatasetPart:
    """Load 70,000 handwritten digits of 28 x 28 pixels from idx files.

    10 classes. The four files, gzipped or not, are searched in `$PSGDSIM_DATA_DIR` and its folder `mnist`, and in
    `psgdsim/mnist` of the user's cache folder. The sha256 of each file's uncompressed content is checked.

    Source: LeCun, Bottou, Bengio and Haffner, "Gradient-Based Learning Applied to Document Recognition", Proc. IEEE
    1998.

    Args:
        subset: number of training samples, a fixed random subset; null for all.
        split: `standard`, 60,000 samples for training and 10,000 for testing; `t10k`, the 10,000 test samples divided
            into 8,000 and 2,000.
        scale: `unit`, pixels from 0 to 1; `centered`, from -0.5 to 0.5.
        standardize: scale each channel to mean 0 and variance 1 over the training images.
        crop: in training, pad with this many black pixels, and crop to the original size at a random place.
        flip: in training, mirror half of the images left to right.
        download: fetch missing files into the cache folder.
    """

    def load(_seed: int) -> Dataset:
        data = _load_idx_dataset("mnist", MNIST_SHA256, subset, split, scale, download=download)
        return preprocess_images(data, scale, standardize=standardize, crop=crop, flip=flip)

    return DatasetPart(load)


@register_dataset("fashion_mnist")
@also_called("fmnist")
def fashion_mnist(
    subset: SubsetSize = None,
    split: MnistSplit = "standard",
    scale: PixelScale = "unit",
    *,
    standardize: bool = False,
    crop: CropPadding = 0,
    flip: bool = False,
    download: bool = False,
) -> DatasetPart:
    """Load 70,000 images of clothes of 28 x 28 pixels from idx files.

    10 classes. The four files, gzipped or not, are searched in `$PSGDSIM_DATA_DIR` and its folder `fashion_mnist` (or
    `fashion-mnist`), in `psgdsim/fashion_mnist` of the user's cache folder, and where Debian's package
    dataset-fashion-mnist installs the files. The sha256 of each file's uncompressed content is checked.

    Source: Xiao, Rasul and Vollgraf, "Fashion-MNIST", arXiv 1708.07747.

    Args:
        subset: number of training samples, a fixed random subset; null for all.
        split: `standard`, 60,000 samples for training and 10,000 for testing; `t10k`, the 10,000 test samples divided
            into 8,000 and 2,000.
        scale: `unit`, pixels from 0 to 1; `centered`, from -0.5 to 0.5.
        standardize: scale each channel to mean 0 and variance 1 over the training images.
        crop: in training, pad with this many black pixels, and crop to the original size at a random place.
        flip: in training, mirror half of the images left to right.
        download: fetch missing files into the cache folder.
    """

    def load(_seed: int) -> Dataset:
        data = _load_idx_dataset("fashion_mnist", FASHION_MNIST_SHA256, subset, split, scale, download=download)
        return preprocess_images(data, scale, standardize=standardize, crop=crop, flip=flip)

    return DatasetPart(load)


def _load_idx_dataset(
    name: str, sha256: dict[str, str], subset: int | None, split: MnistSplit, scale: PixelScale, *, download: bool
) -> Dataset:
    test_images, test_labels = _read_images_and_labels(name, "t10k", sha256, download=download)
    if split == "t10k":
        data = split_rows_at(scale_pixels(test_images, 255, scale), test_labels, T10K_TRAIN, num_outputs=10)
        rows = choose_rows(subset, T10K_TRAIN, name)
        return Dataset(data.train_inputs[rows], data.train_targets[rows], data.test_inputs, data.test_targets, 10)
    images, labels = _read_images_and_labels(name, "train", sha256, download=download)
    rows = choose_rows(subset, len(images), name)
    train_inputs = scale_pixels(images[rows], 255, scale)
    return Dataset(train_inputs, labels[rows], scale_pixels(test_images, 255, scale), test_labels, 10)


def _read_images_and_labels(
    name: str, part: str, sha256: dict[str, str], *, download: bool
) -> tuple[np.ndarray, np.ndarray]:
    """Return the images (uint8) and labels (int32) of the files `part-images...` and `part-labels...`."""
    folders, advice = search_folders(name, *SYSTEM_FOLDERS[name]), ADVICE[name]
    images = DataFile(f"{part}-images-idx3-ubyte", IMAGES_NBYTES[part], sha256[f"{part}-images"])
    labels = DataFile(f"{part}-labels-idx1-ubyte", LABELS_NBYTES[part], sha256[f"{part}-labels"])
    pixels, classes = (
        parse_idx(load_or_download(name, file, folders, advice, download=download), file.name)
        for file in (images, labels)
    )
    return pixels, classes.astype("int32")
