"""The user's images: folders of image files, numpy arrays, and files in the formats of MNIST and CIFAR."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, Final, Literal, NamedTuple

from pydantic import Field

from psgdsim.base.errors import DatasetError, format_list
from psgdsim.base.lazy import np
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import DataPath, Label, Scale
from psgdsim.base.tables.arrays import MAGIC_BYTES, map_arrays
from psgdsim.base.tables.arrow import map_table
from psgdsim.base.tables.formats import binary_format_name
from psgdsim.base.tables.leaf import is_leaf
from psgdsim.base.tables.lines import decompressed_head
from psgdsim.data.array_samples import ArrayReader
from psgdsim.data.base import DataDemand, DatasetPart, register_dataset
from psgdsim.data.hold_out import HoldOut, HoldOutUnit
from psgdsim.data.labels import check_distinct, normalize_label
from psgdsim.data.memory import within_memory
from psgdsim.data.passed_arrays import load_passed
from psgdsim.data.preprocessing import CropPadding, ImageOptions, PixelScale
from psgdsim.data.reading.files import is_documentation, list_data_files, read_bounded
from psgdsim.data.reading.idx import parse_idx
from psgdsim.data.reading.published_splits import (
    FileSplits,
    files_by_split,
    group_by_split,
    parse_split_name,
    splits_in_name,
)
from psgdsim.data.reading.table_files import leaf_files
from psgdsim.data.source import DataProvenance
from psgdsim.data.streams import StreamedRows
from psgdsim.data.summaries import dataset_or_reader
from psgdsim.data.targets import without_one_hot
from psgdsim.data.vision.leaf_images import read_images
from psgdsim.data.vision.samples import WHITE, LabelledImages, SampleOptions, make_samples

MAX_NBYTES: Final = 2**32
"""The largest file of arrays [byte]."""

IMAGE_SUFFIXES: Final = frozenset(
    {".png", ".jpg", ".jpeg", ".jfif", ".gif", ".bmp", ".tif", ".tiff", ".webp", ".ppm", ".pgm", ".pbm", ".pnm"}
)
_UNREAD_SUFFIXES: Final = frozenset({".avif", ".cr2", ".dcm", ".dng", ".heic", ".heif", ".jp2", ".jxl", ".nef"})
_TABLE_SUFFIXES: Final = (".arrow", ".parquet")

CIFAR_SHAPE: Final = (3, 32, 32)
CIFAR_NBYTES: Final = {3072 + num_labels: num_labels for num_labels in (1, 2)}
"""Bytes per labelled image in CIFAR-10 and CIFAR-100 -> number of label bytes; the last label is used."""

_SPLIT_NAME: Final = re.compile(r".*(?P<train>train)|.*(?P<test>test|t10k)|.*(?P<val>val(?!ue))")
_LABEL_ARRAY_NAME: Final = re.compile(r"label|target|^y|(_|train|test|val)y\b")

SideLength = Annotated[int, Field(ge=1, le=4096)]


class _ImageRequest(NamedTuple):
    """The requested image format, and the record of the files read."""

    size: tuple[int, int] | None
    mode: str
    source: DataProvenance


_ImageSplits = list[LabelledImages]
"""The images to train on, then the candidates for testing, the best first."""


@register_dataset("images")
@also_called("image_folder")
def images(
    path: DataPath,
    size: tuple[SideLength, SideLength] | None = None,
    *,
    grey: bool = False,
    scale: PixelScale | None = "unit",
    test_share: Annotated[float, Field(ge=0, lt=1)] = 0.2,
    stream: bool | None = None,
    test_path: DataPath | None = None,
    standardize: bool | None = None,
    crop: CropPadding = 0,
    flip: bool = False,
    classes: tuple[Label, ...] = (),
    scales: tuple[Scale, ...] = (),
    predict: Literal["class", "number"] | None = None,
    hold_out: HoldOutUnit | None = None,
    as_passed: bool = False,
) -> DatasetPart:
    """Read images and their classes, or the numbers to predict from them.

    A folder of images has a subfolder per class, or `train` and `test` folders with such subfolders. A `.npz` file has
    arrays named `x_train`, `y_train`, `x_test` and `y_test`, or `images` and `labels`. A folder may also hold files in
    MNIST's format (`train-images-idx3-ubyte` and so on), the binary files of CIFAR-10 and CIFAR-100
    (`data_batch_1.bin`), arrays such as `x_train.npy`, or a data set saved by Hugging Face's `datasets`. In LEAF's JSON
    files, such as FEMNIST's, the users are the groups.

    Transparent pixels become white, and image files with 16 bits or floats are converted to 8 bits. Arrays are scaled
    if they have whole numbers from 0 to 255. Labels may be one-hot, and match in any letter case.

    Args:
        path: the folder or file; relative to the working directory.
        size: height and width to which images are resized, with Pillow's bicubic filter; null if all are alike.
        grey: convert images to greyscale; otherwise they have three channels.
        scale: `unit`, pixels from 0 to 1; `centered`, from -0.5 to 0.5; null for arrays that stay as they are.
        test_share: share of the images, chosen at random, that is for testing if none are named so.
        stream: whether to read samples only when a step needs them; null to do so above 1 GiB.
        test_path: the folder or file to test with; null for a split in `path`, or else `test_share`.
        standardize: scale each channel to mean 0 and variance 1 over the training images; null to do so only
            for arrays with large values, such as those of CT scans.
        crop: in training, pad with this many black pixels, and crop to the original size at a random place.
        flip: in training, mirror half of the images left to right.
        classes: the classes, in the order of the model's outputs; empty for those that occur.
        scales: with `standardize`: the mean and the standard deviation of each channel, such as `[[0.5, 0.25]]`; empty
            for those of the training images.
        predict: `class` or `number`; null for what the model predicts.
        hold_out: what `test_share` takes: single `rows`, or LEAF's users as whole `groups`; null as for a table.
        as_passed: whether the file has the argument `data=`. Your own module then gets the arrays unchanged, unless it
            fails on them, or a key such as `standardize` or `crop` asks for images.
    """
    if scales and not standardize:
        raise ValueError("scales: expected none without standardize: true")
    check_distinct("classes", classes)

    class_names = tuple(map(str, classes))
    if classes and predict == "number":
        raise ValueError("classes: expected none with predict: number")
    are_plain_arrays = (
        as_passed and scale != "centered" and not any((size, grey, test_path, standardize, crop, flip, classes))
    )

    @within_memory(f"data images: {path}")
    def load(_seed: int, *, demand: DataDemand | None = None) -> Any:
        split = HoldOut(test_share, hold_out, demand)
        if are_plain_arrays and demand is not None and demand.takes_arrays:
            return load_passed(path, split, demand, predict, stream=stream)
        source = DataProvenance(target="the class")
        try:
            train, test = _read_train_and_test(path, test_path, _ImageRequest(size, "L" if grey else "RGB", source))
        except ValueError as error:
            raise DatasetError(f"data images: {error}") from None
        asked = SampleOptions(scale, split, predict, class_names, stream)
        samples = make_samples(train, test, asked, source)
        if standardize is None and samples.has_large_values:
            source.guess("each channel is standardized, as the arrays have large values (standardize: true)")
        is_standardized = samples.has_large_values if standardize is None else standardize
        moments = tuple((mean, spread) for mean, spread in scales)
        options = ImageOptions(is_standardized, crop, flip, moments, samples.is_centered)
        is_site = demand is not None and demand.is_site
        reader = ArrayReader(
            samples.data, options, class_names, are_numbers=samples.has_numbered_classes, is_site=is_site
        )
        return dataset_or_reader(reader, demand)

    return DatasetPart(load)


def _read_train_and_test(
    path: str, test_path: str | None, request: _ImageRequest
) -> tuple[LabelledImages, LabelledImages | None]:
    """Return the images to train on, and the first held-out ones that have labels."""
    source = request.source
    train, *held_out = _read_splits(Path(path), request)
    if test_path is not None:
        other = _read_splits(Path(test_path), request)
        test_split = other[min(1, len(other) - 1)]
        if {Path(name).resolve() for name in test_split.names} & {Path(name).resolve() for name in train.names}:
            raise ValueError(f"test_path: expected other images than those to train on; got {test_path}")
        source.skip(
            "test_path is used for testing", (n for split in held_out for n in split.names if n not in test_split.names)
        )
        held_out = [test_split]
    train_labels = _plain_labels(train)
    by_name = {split.names[0]: split for split in held_out}

    def has_labels(names: list[str]) -> bool:
        labels = _plain_labels(by_name[names[0]])
        is_one_folder = len(labels) == 1 and isinstance(min(labels), str)  # which is no class, such as test/images
        return bool(labels & train_labels) or not (is_one_folder or labels <= {-1})

    splits = FileSplits(
        list(train.names), [list(split.names) for split in held_out], has_test_path=test_path is not None
    )
    if not (chosen := splits.choose_test_files(source, has_labels)):
        return train, None
    test = by_name[chosen[0]]
    if train.images.shape[1:] != test.images.shape[1:]:
        raise ValueError(
            f"{path}: expected images of one size; got {train.images.shape} and {test.images.shape}: set size"
        )
    return train, test


def _plain_labels(split: LabelledImages) -> set[float | str]:
    return {normalize_label(str(label)) for label in np.unique(split.labels)}


def _read_splits(path: Path, request: _ImageRequest) -> _ImageSplits:
    if files := leaf_files(path, request.source) or list(filter(is_leaf, sorted(path.glob("*")) or [path])):
        splits = files_by_split(files, path, request.source)
        return [_read_leaf_files(paths, request) for paths in (splits.train, *splits.held_out)]
    if not path.is_dir():
        is_table = path.suffix in _TABLE_SUFFIXES
        if is_table:
            return [_read_image_table([path], request)]
        return _splits_from_arrays(path, _arrays_in_file(path), request)
    files = list_data_files(path, request.source)
    if tables := _select_table_files(files):
        request.source.skip("no images", sorted(set(files) - set(tables)))
        splits = files_by_split(tables, path, request.source)
        return [
            _read_image_table(splits.train, request),
            *(_read_image_table(paths, request, is_held_out=True) for paths in splits.held_out),
        ]
    image_files = [file for file in files if file.suffix.lower() in IMAGE_SUFFIXES and file.parent != path]
    if not image_files:
        return _splits_from_arrays(path, _arrays_in_folder(path, files, request.source), request)
    _refuse_unread_images(files, image_files, request.source)
    request.source.skip("no image in the folder of a class", sorted(set(files) - set(image_files)))
    return _read_image_folders(path, image_files, request)


def _refuse_unread_images(files: Sequence[Path], images: Sequence[Path], source: DataProvenance) -> None:
    """Refuse images in other formats, unless each has a copy that is read."""
    copies = {image.with_suffix("") for image in images}
    unread = [file for file in files if file.suffix.lower() in _UNREAD_SUFFIXES and file.with_suffix("") not in copies]
    if unread:
        source.refuse(f"psgdsim does not read the format of {format_list(unread, 3)}: save these as PNG or JPEG")


def _read_leaf_files(files: Sequence[Path], request: _ImageRequest) -> LabelledImages:
    pixels, labels, users = read_images(files)
    return _convert_images(
        files[0], LabelledImages(pixels, labels, list(map(str, files)), users), request.size, request.mode
    )


def _split_of_name(name: str) -> str | None:
    """Return `train`, `test` or `val` if the name of an array or a folder says so."""
    match = _SPLIT_NAME.match(" ".join(splits_in_name(name)) or name.lower())  # whole words first, for test_strains
    return match.lastgroup if match else None


def _splits_from_arrays(
    path: Path, named: Iterator[tuple[str, str, np.ndarray]], request: _ImageRequest
) -> _ImageSplits:
    """Group `(location, lower-case name, array)` entries into the images and labels of each split."""
    arrays: dict[str, dict[str, list[np.ndarray]]] = {part: {} for part in ("train", "test", "val")}
    places: dict[str, list[str]] = {part: [] for part in arrays}
    for place, name, array in sorted(named, key=lambda entry: entry[1]):
        has_labels, part = bool(_LABEL_ARRAY_NAME.search(name)), _split_of_name(name) or "train"
        if "name" in name or array.ndim <= (not has_labels):
            request.source.skip("neither images nor labels", [place])
            continue
        arrays[part].setdefault("labels" if has_labels else "images", []).append(array)
        places[part] += [] if place in places[part] else [place]
    parts = [part for part in arrays if arrays[part]] or ["train"]
    for part in parts[1:]:
        if "labels" not in arrays[part]:
            request.source.skip("no labels", places[part])
            parts.remove(part)
    sets = (_convert_images(path, _join_arrays(path, arrays[part]), request.size, request.mode) for part in parts)
    return [split._replace(names=places[part]) for split, part in zip(sets, parts, strict=True)]


def _convert_images(path: Path, source: LabelledImages, size: tuple[int, int] | None, mode: str) -> LabelledImages:
    """Resize image arrays to `size`, and convert them to greyscale if `mode` is `L`."""
    from PIL import Image

    shape = source.images.shape[1:]
    is_grey = shape[2:] in ((), (1,))
    if size in (None, shape[:2]) and (is_grey or mode != "L"):
        return source
    if source.images.dtype != np.uint8 or not (is_grey or shape[2] == 3):
        got = f"{source.images.dtype}{list(shape)}"
        raise DatasetError(f"data images: {path}: size and grey need uint8 pixels of 1 or 3 colours; got {got}")

    def convert(pixels: np.ndarray) -> np.ndarray:
        image = Image.fromarray(pixels.reshape(shape[:2]) if is_grey else pixels)
        return _image_to_array(image, size, "L" if is_grey else mode)

    def read(indices: np.ndarray) -> np.ndarray:
        return np.array([convert(pixels) for pixels in source.images[indices]], np.uint8).reshape(-1, *new_shape)

    new_shape = convert(np.zeros(shape, np.uint8)).shape
    return source._replace(images=StreamedRows(read, np.arange(len(source.labels))))


def _join_arrays(path: Path, arrays: Mapping[str, list[np.ndarray]]) -> LabelledImages:
    images, labels = arrays.get("images"), arrays.get("labels")
    if images is None or labels is None:
        raise DatasetError(
            f"data images: {path}: expected a folder for each class, arrays named as x_train and y_train, or the files "
            "of MNIST or CIFAR; none are there"
        )
    if len({array.shape[1:] for array in images}) > 1 or images[0].ndim not in (3, 4):
        got = ", ".join(str(array.shape) for array in images)
        raise DatasetError(f"data images: {path}: expected images of one shape, (rows, height, width, ...); got {got}")
    whole = images[0] if len(images) == 1 else np.concatenate(images)  # a mapped file stays on disk
    joined = LabelledImages(
        _channels_last(whole), np.concatenate([_labels_by_row(array, len(whole)) for array in labels])
    )
    if len(joined.images) != len(joined.labels):
        raise DatasetError(
            f"data images: {path}: expected as many images as labels; got images of shape {joined.images.shape} and "
            f"{len(joined.labels)} labels"
        )
    return joined


def _labels_by_row(labels: np.ndarray, num_images: int) -> np.ndarray:
    """Return labels with one row for each image; MATLAB saves a vector as one row."""
    return labels[0] if labels.shape == (1, num_images) else without_one_hot(labels)


def _channels_last(images: np.ndarray) -> np.ndarray:
    """Return images in channels-last layout, as jax expects."""
    if images.ndim != 4:
        return images
    _, first, middle, last = images.shape
    has_colours_first = first in (1, 3) and last not in (1, 3)
    has_bands_first = first < min(middle, last) and (first <= 4 < last or middle == last)
    return np.moveaxis(images, 1, -1) if has_colours_first or has_bands_first else images


# --- arrays ---------------------------------------------------------------------------------------------------


def _arrays_in_file(path: Path) -> Iterator[tuple[str, str, np.ndarray]]:
    begin = decompressed_head(path)
    arrays = map_arrays(path) if begin.startswith(MAGIC_BYTES) else {}
    if not any(arrays):
        got = binary_format_name(begin) or "no arrays with names (kind: table reads CSV, JSON and LIBSVM)"
        raise ValueError(f"{path}: expected a folder, a .npz file or a Parquet file; got {got}")
    yield from ((f"{path} ({name})", name.lower(), array) for name, array in arrays.items())


def _arrays_in_folder(
    path: Path, files: Sequence[Path], source: DataProvenance
) -> Iterator[tuple[str, str, np.ndarray]]:
    for file in files:
        name = file.name.lower()
        if name == "data_batch_1":
            raise ValueError(f"{path}: expected the binary version of CIFAR; got the pickled one")
        folder = "".join(f" {part}" for part in file.relative_to(path).parts[:-1] if parse_split_name(part)).lower()
        if name.endswith(".npy"):
            yield from ((str(file), name + folder, array) for array in map_arrays(file).values())
        elif name.endswith(".npz"):
            split = "".join(f" {word}" for word in splits_in_name(name)) + folder
            yield from ((place, key + split, array) for place, key, array in _arrays_in_file(file))
        elif "idx" in name:
            yield str(file), name + folder, parse_idx(read_bounded(file, MAX_NBYTES), str(file))
        elif name.removesuffix(".gz").endswith(".bin"):
            yield from ((str(file), *entry) for entry in _read_cifar_file(file, name + folder))
        else:
            source.skip("no images", [file])


def _read_cifar_file(file: Path, name: str) -> Iterator[tuple[str, np.ndarray]]:
    content = np.frombuffer(read_bounded(file, MAX_NBYTES), np.uint8)
    width = next((width for width in CIFAR_NBYTES if len(content) and not len(content) % width), None)
    if width is None:
        raise DatasetError(f"{file}: expected images of CIFAR, of 3073 or 3074 bytes each; got {len(content)} bytes")
    rows, num_labels = content.reshape(-1, width), CIFAR_NBYTES[width]
    yield name, rows[:, num_labels:].reshape(-1, *CIFAR_SHAPE)
    yield f"{name} labels", rows[:, num_labels - 1]


# --- image files ----------------------------------------------------------------------------------------------


def _read_image_folders(path: Path, files: Sequence[Path], request: _ImageRequest) -> _ImageSplits:
    """Return images stored in one folder per class, with split folders above or inside the class folders."""
    root, folders = _skip_wrapper_folders(path, files)
    with_classes = [name for name, paths in folders.items() if any(file.parent != root / name for file in paths)]
    parts = {
        _split_of_name(name): name for name in sorted(with_classes, key=lambda name: -len(name))
    }  # the plainest name
    if "train" not in parts:
        if len(folders) > 1 and all(map(parse_split_name, folders)):
            raise ValueError(f"{root}: expected a folder for each class inside {', '.join(folders)}; there are none")
        return _read_inner_splits(root, files, request)
    names = [name for name in with_classes if _split_of_name(name) == "train"]
    if len(names) > 1 and parts["train"].lower() != "train":
        raise ValueError(f"{root}: expected one folder for training; got {', '.join(names)}")
    used = [parts[part] for part in ("train", "test", "val") if part in parts]
    request.source.skip("in no split", (root / name for name in with_classes if name not in used))
    request.source.skip("no labels", (root / name for name in folders if name not in with_classes))
    return [
        _read_class_folders(_skip_wrapper_folders(root / name, folders[name])[0], folders[name], request)
        for name in used
    ]


def _skip_wrapper_folders(path: Path, files: Sequence[Path]) -> tuple[Path, dict[str, list[Path]]]:
    """Descend through single non-class folders, as archives have; return the root and its files by subfolder."""
    folders: dict[str, list[Path]] = {}
    depth = len(path.parts)
    for file in files:
        if len(file.parts) > depth + 1:
            folders.setdefault(file.parts[depth], []).append(file)
    if len(folders) == 1:
        ((name, paths),) = folders.items()
        if all(len(file.parts) > depth + 2 for file in paths):
            return _skip_wrapper_folders(path / name, paths)
    return path, folders


def _read_inner_splits(root: Path, files: Sequence[Path], request: _ImageRequest) -> _ImageSplits:
    """Return images laid out as `CLASS/train` and `CLASS/test`, or without any splits."""
    depth = len(root.parts)
    splits = [parse_split_name(file.parts[depth + 1]) if len(file.parts) > depth + 2 else None for file in files]
    grouped = group_by_split(files, splits, request.source)
    if not grouped.held_out:
        return [_read_class_folders(root, files, request)]
    return [
        _read_class_folders(root, paths, request)._replace(
            names=sorted({str(Path(*file.parts[: depth + 2])) for file in paths})
        )
        for paths in (grouped.train, *grouped.held_out)
    ]


def _read_class_folders(root: Path, files: Sequence[Path], request: _ImageRequest) -> LabelledImages:
    depth = len(root.parts)
    request.source.skip("no labels", (file for file in files if len(file.parts) == depth + 1))
    used = [file for file in files if len(file.parts) > depth + 1]
    return _decode_lazily(lambda i: (used[i], used[i]), [file.parts[depth] for file in used], [str(root)], request)


def _select_table_files(files: Sequence[Path]) -> list[Path]:
    """Return the Arrow files, or else the Parquet files, except metadata tables that accompany image files."""
    if any(file.suffix.lower() in IMAGE_SUFFIXES for file in files):
        files = [file for file in files if not file.name.startswith("metadata.")]
    tables = (
        [file for file in files if file.suffix == suffix and not is_documentation(file)] for suffix in _TABLE_SUFFIXES
    )
    return next(filter(None, tables), [])


def _read_image_table(files: Sequence[Path], request: _ImageRequest, *, is_held_out: bool = False) -> LabelledImages:
    table, names = map_table(files), list(map(str, files))
    encoded = next((column for column in table.columns if str(column.type).startswith("struct<bytes")), None)
    label = next(
        (name for name in ("label", *table.column_names) if "label" in name and name in table.column_names), None
    )
    labels = [] if label is None else table[label].to_pylist()
    rows = [i for i, value in enumerate(labels) if value is not None]
    if is_held_out and not rows:
        return LabelledImages(np.zeros(0), np.zeros(0), names)
    if encoded is None or not rows:
        raise ValueError(f"{files[0]}: expected a column of images and 'label'; got {table.column_names}")
    request.source.target = str(label)
    request.source.drop("no label", len(labels) - len(rows))

    def image(i: int) -> tuple[str, io.BytesIO]:
        return f"{files[0].parent}: row {rows[i]}", io.BytesIO(encoded[rows[i]]["bytes"].as_py())

    return _decode_lazily(image, [labels[i] for i in rows], names, request)


def _decode_lazily(
    locate: Callable[[int], tuple[Any, Any]], labels: list[Any], names: list[str], request: _ImageRequest
) -> LabelledImages:
    """Return images that are decoded on demand; `locate` gives the name and the file of each image."""
    size, mode, _ = request
    shape = _read_image(*locate(0), size, mode).shape

    def image(index: int) -> np.ndarray:
        name, file = locate(index)
        pixels = _read_image(name, file, size, mode)
        if pixels.shape != shape:
            sizes = " and ".join(f"{dims[0]} x {dims[1]}" for dims in (shape, pixels.shape))
            raise DatasetError(f"data images: {name}: images of {sizes} pixels; set size, such as [32, 32]")
        return pixels

    def read(indices: np.ndarray) -> np.ndarray:
        rows = np.empty((len(indices), *shape), np.uint8)
        for i in np.argsort(indices):  # in the order of the files
            rows[i] = image(indices[i])
        return rows

    return LabelledImages(StreamedRows(read, np.arange(len(labels))), np.array(labels), names, are_files=True)


def _read_image(name: Any, file: Any, size: tuple[int, int] | None, mode: str) -> np.ndarray:
    from PIL import Image, ImageOps, UnidentifiedImageError

    try:
        with Image.open(file) as opened:
            image = ImageOps.exif_transpose(opened)  # cameras store the orientation only as metadata
        if image.mode.startswith(("I", "F")):  # converting would clip it to white, or round it to black
            is_16_bit = image.mode.startswith("I;16") or (image.mode == "I" and opened.format in ("PPM", "PNG"))
            image = Image.fromarray(_to_uint8(image, is_16_bit=is_16_bit))
        if "A" in image.getbands() or "transparency" in image.info:  # a drawing may be in its opacity alone
            image = Image.alpha_composite(Image.new("RGBA", image.size, "white"), image.convert("RGBA"))
        return _image_to_array(image, size, mode)
    except (OSError, ValueError, UnidentifiedImageError, Image.DecompressionBombError) as error:
        raise DatasetError(f"data images: {name}: cannot be read as an image: {error}") from None


def _to_uint8(image: Any, *, is_16_bit: bool) -> np.ndarray:
    """Return the pixels of a grey image with more than 8 bits as uint8."""
    pixels = np.asarray(image)
    if is_16_bit:
        return np.asarray(pixels >> 8, np.uint8)
    low, high = pixels.min(), pixels.max()
    if not 0 <= low <= high <= WHITE:
        raise ValueError(f"expected pixels of 8 or 16 bits, or floats from 0 to 1; got 32 bits from {low} to {high}")
    return np.asarray(np.rint(pixels * WHITE) if image.mode == "F" and high <= 1 else pixels, np.uint8)


def _image_to_array(image: Any, size: tuple[int, int] | None, mode: str) -> np.ndarray:
    image = image.convert(mode)
    return np.asarray(image if size is None else image.resize(size[::-1]))
