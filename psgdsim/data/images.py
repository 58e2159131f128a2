"""Images that people have: folders of pictures, arrays that numpy has saved, and files as MNIST and CIFAR have them."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, NamedTuple

from pydantic import Field

from psgdsim.data.base import Dataset, DatasetPart, register_dataset
from psgdsim.data.files import is_visible, read_bounded, visible_files
from psgdsim.data.idx import parse_idx
from psgdsim.data.paths import DataPath
from psgdsim.data.pixels import Scale, scale_pixels
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import Streamed, some_rows
from psgdsim.errors import DatasetError
from psgdsim.input_columns.arrays import map_arrays
from psgdsim.input_columns.arrow import arrow_files, map_table

if TYPE_CHECKING:
    import numpy as np

MAX_NBYTES: Final = 2**32
"""The largest file of arrays [byte]."""

WHITE: Final = 255
PICTURES: Final = frozenset({".png", ".jpg", ".jpeg", ".gif", ".bmp", ".tif", ".tiff", ".webp", ".ppm", ".pgm"})

CIFAR_SHAPE: Final = (3, 32, 32)
CIFAR_NBYTES: Final = {3072 + num_labels: num_labels for num_labels in (1, 2)}
"""Bytes of an image with its labels, in CIFAR-10 and CIFAR-100 -> how many of them are labels; the last counts."""

_PARTS: Final = re.compile(r".*(?P<train>train)|.*(?P<test>test|t10k)|.*(?P<val>val(?!ue))")
_LABELS: Final = re.compile(r"label|target|^y|(_|train|test|val)y\b")

Side = Annotated[int, Field(ge=1, le=4096)]


class Labelled(NamedTuple):
    """Images and their classes.

    Args:
        images: `(rows, height, width)` or `(rows, height, width, channels)`.
        labels: `(rows,)`.
    """

    images: np.ndarray | Streamed
    labels: np.ndarray


@register_dataset("images")
def images(
    path: DataPath,
    size: tuple[Side, Side] | None = None,
    *,
    grey: bool = False,
    scale: Scale = "unit",
    test_share: Annotated[float, Field(ge=0, lt=1)] = 0.2,
    stream: bool | None = None,
) -> DatasetPart:
    """Read images and their classes.

    A folder of pictures has a folder for each class, or `train` and `test` with those in them. A file `.npz` has arrays
    named as `x_train`, `y_train`, `x_test` and `y_test`, or `images` and `labels`. A folder may also hold the files of
    MNIST and its kin (`train-images-idx3-ubyte` and so on), or the binary ones of CIFAR-10 and CIFAR-100
    (`data_batch_1.bin`), arrays such as `x_train.npy`, or what Hugging Face's `datasets` has saved.

    Args:
        path: the folder or file; relative to the working directory.
        size: height and width to which pictures are scaled; null if all have the same.
        grey: turn pictures to grey; otherwise, they have three colours.
        scale: `unit`, pixels from 0 to 1; `centered`, from -0.5 to 0.5.
        test_share: share of the images, chosen at random, that is for testing if none are named so.
        stream: whether to read rows only when a step needs them; null if they would take more than 1 GiB.
    """

    def load(_seed: int) -> Dataset:
        import numpy as np

        train, test = _read(Path(path), size, "L" if grey else "RGB")
        labels = np.concatenate([train.labels, test.labels])
        classes, numbers = np.unique(labels, return_inverse=True)
        targets = numbers.astype(np.int32)

        def rows(source: Labelled, places: np.ndarray) -> Any:
            return some_rows(lambda some: _pixels(source.images[some], scale), places, stream=stream)

        if len(test.labels):
            first, second = (rows(each, np.arange(len(each.labels))) for each in (train, test))
            return Dataset(first, targets[: len(first)], second, targets[len(first) :], len(classes))
        first, second = np.split(fixed_permutation(len(targets)), [len(targets) - round(test_share * len(targets))])
        return Dataset(rows(train, first), targets[first], rows(train, second), targets[second], len(classes))

    return DatasetPart(load)


def _pixels(values: np.ndarray, scale: Scale) -> np.ndarray:
    """Return bytes as numbers from 0 to 1 or around 0; others are taken as they are."""
    return scale_pixels(values, WHITE, scale) if values.dtype == "uint8" else values.astype("float32")


def _read(path: Path, size: tuple[int, int] | None, mode: str) -> tuple[Labelled, Labelled]:
    """Return the images to train on and those to test with."""
    if path.is_dir() and (inner := _wrapped(path)):
        return _read(inner, size, mode)
    if path.is_dir() and (arrow_files(path) or any(_class_folders(path))):
        return _pictures(path, size, mode)
    arrays = {name: array for name, array in _arrays_in(path) if "name" not in name}
    parts = {name: _part(name) for name in arrays}
    tested = "test" if "test" in parts.values() else "val"
    found: dict[tuple[bool, bool], list[np.ndarray]] = {}
    for name, array in sorted(arrays.items()):
        has_labels = bool(_LABELS.search(name))
        if parts[name] in (None, "train", tested) and array.ndim > (not has_labels):
            found.setdefault((parts[name] == tested, has_labels), []).append(array)
    train, test = (_converted(path, _joined(path, found, is_test=each), size, mode) for each in (False, True))
    if train.images.shape[1:] != test.images.shape[1:]:
        raise DatasetError(
            f"data images: {path}: expected images of one size; got {train.images.shape} and {test.images.shape}"
        )
    return train, test


def _wrapped(path: Path) -> Path | None:
    """Return the only folder in a folder if it is no class, as after unpacking an archive."""
    folders = list(_class_folders(path))
    if len(folders) != 1 or arrow_files(path):
        return None
    return None if any(file.suffix.lower() in PICTURES for file in folders[0].iterdir()) else folders[0]


def _part(name: str) -> str | None:
    """Return `train`, `test` or `val` if the name of an array or a folder says so."""
    words = re.findall(r"[a-z\d]+", name.lower())  # whole ones first: test_strains is no set for training
    found = _PARTS.match(" ".join(word for word in words if word in _PARTS.groupindex) or name.lower())
    return found.lastgroup if found else None


def _converted(path: Path, source: Labelled, size: tuple[int, int] | None, mode: str) -> Labelled:
    """Return arrays in the size that is asked for, and in grey if so."""
    import numpy as np
    from PIL import Image

    shape = source.images.shape[1:]
    is_grey = shape[2:] in ((), (1,))
    if size in (None, shape[:2]) and (is_grey or mode != "L"):
        return source
    if source.images.dtype != np.uint8 or not (is_grey or shape[2] == 3):
        got = f"{source.images.dtype}{list(shape)}"
        raise DatasetError(f"data images: {path}: size and grey need uint8 pixels of 1 or 3 colours; got {got}")

    def convert(pixels: np.ndarray) -> np.ndarray:
        picture = Image.fromarray(pixels.reshape(shape[:2]) if is_grey else pixels)
        return _pixels_of(picture, size, "L" if is_grey else mode)

    def read(places: np.ndarray) -> np.ndarray:
        return np.array([convert(each) for each in source.images[places]], np.uint8).reshape(-1, *after)

    after = convert(np.zeros(shape, np.uint8)).shape
    return source._replace(images=Streamed(read, np.arange(len(source.labels))))


def _joined(path: Path, found: Mapping[tuple[bool, bool], list[np.ndarray]], *, is_test: bool) -> Labelled:
    import numpy as np

    images, labels = found.get((is_test, False)), found.get((is_test, True))
    if is_test and images is None and labels is None:
        first = found[False, False][0]
        return Labelled(_channels_last(first[:0]), np.array([], found[False, True][0].dtype))
    if images is None or labels is None:
        raise DatasetError(
            f"data images: {path}: expected a folder for each class, arrays named as x_train and y_train, or the files "
            "of MNIST or CIFAR; none are there"
        )
    if len({each.shape[1:] for each in images}) > 1 or images[0].ndim not in (3, 4):
        got = ", ".join(str(each.shape) for each in images)
        raise DatasetError(f"data images: {path}: expected images of one shape, (rows, height, width, ...); got {got}")
    whole = images[0] if len(images) == 1 else np.concatenate(images)  # a mapped file stays on disk
    joined = Labelled(_channels_last(whole), np.concatenate([_classes(each) for each in labels]))
    if len(joined.images) != len(joined.labels):
        raise DatasetError(
            f"data images: {path}: expected as many images as labels; got images of shape {joined.images.shape} and "
            f"{len(joined.labels)} labels"
        )
    return joined


def _classes(labels: np.ndarray) -> np.ndarray:
    """Return a class for each row, also of one-hot labels."""
    is_one_hot = labels.ndim == 2 and labels.shape[1] > 1 and ((labels != 0).sum(axis=1) == 1).all()
    return (labels.argmax(axis=1) if is_one_hot else labels).reshape(-1)


def _channels_last(images: np.ndarray) -> np.ndarray:
    """Return images with their colours on the last axis, where jax looks for them."""
    import numpy as np

    is_first = images.ndim == 4 and images.shape[1] in (1, 3) and images.shape[-1] not in (1, 3)
    return np.moveaxis(images, 1, -1) if is_first else images


# --- arrays ---------------------------------------------------------------------------------------------------


def _arrays_in(path: Path) -> Iterator[tuple[str, np.ndarray]]:
    """Yield the arrays in a file of numpy's, or in the files of a folder, by their names in small letters."""
    if not path.is_dir():
        arrays = _mapped(path)
        if not any(arrays):
            raise DatasetError(f"data images: {path}: expected a folder or a .npz file; got no arrays with names")
        yield from ((name.lower(), array) for name, array in arrays.items())
        return
    for file in visible_files(path):
        name = file.name.lower()
        if name == "data_batch_1":
            raise DatasetError(f"data images: {path}: expected the binary version of CIFAR; got the pickled one")
        if name.endswith(".npy"):
            yield from ((name, array) for array in _mapped(file).values())
        elif "idx" in name:
            if file.suffix == ".gz" and file.with_suffix("").exists():  # as torchvision leaves them
                continue
            yield name, parse_idx(read_bounded(file, MAX_NBYTES), str(file))
        elif name.removesuffix(".gz").endswith(".bin"):
            yield from _cifar(file, name)


def _mapped(file: Path) -> dict[str, np.ndarray]:
    try:
        return map_arrays(file)
    except ValueError as error:
        raise DatasetError(f"data images: {error}") from None


def _cifar(file: Path, name: str) -> Iterator[tuple[str, np.ndarray]]:
    import numpy as np

    content = np.frombuffer(read_bounded(file, MAX_NBYTES), np.uint8)
    width = next((width for width in CIFAR_NBYTES if len(content) and not len(content) % width), None)
    if width is None:
        raise DatasetError(f"{file}: expected images of CIFAR, of 3073 or 3074 bytes each; got {len(content)} bytes")
    rows, num_labels = content.reshape(-1, width), CIFAR_NBYTES[width]
    yield name, rows[:, num_labels:].reshape(-1, *CIFAR_SHAPE)
    yield f"{name} labels", rows[:, num_labels - 1]


# --- pictures -------------------------------------------------------------------------------------------------


def _class_folders(path: Path) -> Iterator[Path]:
    """Yield the folders in a folder, in the order of their names."""
    yield from (each for each in sorted(path.iterdir()) if each.is_dir() and is_visible(each.name))


def _pictures(path: Path, size: tuple[int, int] | None, mode: str) -> tuple[Labelled, Labelled]:
    labelled = [each for each in _class_folders(path) if arrow_files(each) or any(_class_folders(each))]
    parts = {_part(each.name): each for each in sorted(labelled, key=lambda each: -len(each.name))}  # the plainest name
    if "train" not in parts:
        train = _of_classes(path, size, mode)
        return train, Labelled(train.images[:0], train.labels[:0])
    names = [each.name for each in labelled if _part(each.name) == "train"]
    if len(names) > 1 and parts["train"].name.lower() != "train":
        raise DatasetError(f"data images: {path}: expected one folder for training; got {', '.join(names)}")
    train = _of_classes(_wrapped(parts["train"]) or parts["train"], size, mode)
    test = parts.get("test") or parts.get("val")
    if test is None:
        return train, Labelled(train.images[:0], train.labels[:0])
    return train, _of_classes(_wrapped(test) or test, size, mode, train.images.shape[1:])


def _of_classes(path: Path, size: tuple[int, int] | None, mode: str, shape: tuple[int, ...] = ()) -> Labelled:
    """Return the pictures in a folder, which are decoded when they are needed."""
    import numpy as np

    source, labels = _in_table(path) if arrow_files(path) else _in_folders(path)
    if not labels:
        raise DatasetError(
            f"data images: {path}: expected pictures ({', '.join(sorted(PICTURES))}) in a folder for each class"
        )
    shape = shape or _picture(*source(0), size, mode).shape

    def picture(place: int) -> np.ndarray:
        name, file = source(place)
        pixels = _picture(name, file, size, mode)
        if pixels.shape != shape:
            sizes = " and ".join(f"{each[0]} x {each[1]}" for each in (shape, pixels.shape))
            raise DatasetError(f"data images: {name}: pictures of {sizes} pixels; set size, such as [32, 32]")
        return pixels

    def read(places: np.ndarray) -> np.ndarray:
        rows = np.empty((len(places), *shape), np.uint8)
        for i in np.argsort(places):  # in the order of the files
            rows[i] = picture(places[i])
        return rows

    return Labelled(Streamed(read, np.arange(len(labels))), np.array(labels))


_Sources = tuple[Callable[[int], tuple[Any, Any]], list[Any]]
"""`(place) -> (name, file)` of a picture, and the classes of all."""


def _in_folders(path: Path) -> _Sources:
    files = [file for each in _class_folders(path) for file in visible_files(each) if file.suffix.lower() in PICTURES]
    return lambda place: (files[place], files[place]), [file.relative_to(path).parts[0] for file in files]


def _in_table(path: Path) -> _Sources:
    try:
        table = map_table(path)
    except ValueError as error:
        raise DatasetError(f"data images: {error}") from None
    pictures = next((column for column in table.columns if str(column.type).startswith("struct<bytes")), None)
    label = next((name for name in table.column_names if "label" in name), None)
    if pictures is None or label is None:
        raise DatasetError(f"data images: {path}: expected a column of pictures and 'label'; got {table.column_names}")
    return lambda i: (f"{path}: row {i}", io.BytesIO(pictures[i]["bytes"].as_py())), table[label].to_pylist()


def _picture(name: Any, file: Any, size: tuple[int, int] | None, mode: str) -> np.ndarray:
    import numpy as np
    from PIL import Image, ImageOps, UnidentifiedImageError

    try:
        with Image.open(file) as opened:
            picture = ImageOps.exif_transpose(opened)  # a camera only notes which way is up
        if picture.mode.startswith("I;16"):  # converting would clip it to white
            picture = Image.fromarray((np.asarray(picture) >> 8).astype(np.uint8))
        if "A" in picture.getbands() or "transparency" in picture.info:  # a drawing may be in its opacity alone
            picture = Image.alpha_composite(Image.new("RGBA", picture.size, "white"), picture.convert("RGBA"))
        return _pixels_of(picture, size, mode)
    except (OSError, UnidentifiedImageError, Image.DecompressionBombError) as error:
        raise DatasetError(f"data images: {name}: cannot be read as a picture: {error}") from None


def _pixels_of(picture: Any, size: tuple[int, int] | None, mode: str) -> np.ndarray:
    import numpy as np

    picture = picture.convert(mode)
    return np.asarray(picture if size is None else picture.resize(size[::-1]))
