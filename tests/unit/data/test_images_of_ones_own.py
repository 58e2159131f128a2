"""Data `images`: folders of pictures, arrays of numpy's, and the files of MNIST's and CIFAR's kin."""

from __future__ import annotations

import gzip

import numpy as np
import pytest
from PIL import Image

from psgdsim.base.errors import DatasetError
from psgdsim.data import images

PIXELS = np.arange(5 * 4 * 6 * 3, dtype=np.uint8).reshape(5, 4, 6, 3)


def save(folder, name, pixels):
    folder.mkdir(parents=True, exist_ok=True)
    Image.fromarray(pixels).save(folder / name)


def test_a_folder_for_each_class(tmp_path):
    for i, name in enumerate(["cat", "dog", "cat", "dog", "cat"]):
        save(tmp_path / name, f"{i}.PNG", PIXELS[i])
    (tmp_path / "cat" / "notes.txt").write_text("none")
    data = images(str(tmp_path)).load(0)
    assert (len(data.train_inputs), len(data.test_inputs), data.num_outputs) == (4, 1, 2)
    found = sorted(
        (target, image.tobytes()) for image, target in zip(data.train_inputs, data.train_targets, strict=True)
    )
    found += [(data.test_targets[0], data.test_inputs[0].tobytes())]
    exact = [(i % 2, (PIXELS[i] / np.float32(255)).astype(np.float32).tobytes()) for i in range(5)]
    assert sorted(found) == sorted(exact)


def test_folders_to_train_and_to_test(tmp_path):
    save(tmp_path / "train" / "a", "1.png", PIXELS[0])
    save(tmp_path / "train" / "b", "1.png", PIXELS[1])
    save(tmp_path / "test" / "b", "1.png", PIXELS[2])
    data = images(str(tmp_path), size=(2, 3), grey=True, scale="centered").load(0)
    assert (data.train_inputs.shape, data.test_inputs.shape) == ((2, 2, 3), (1, 2, 3))
    assert (data.train_targets.tolist(), data.test_targets.tolist()) == ([0, 1], [1])
    assert -0.5 <= data.train_inputs.min() < data.train_inputs.max() <= 0.5


@pytest.mark.parametrize(
    "names",
    [("x_train", "y_train", "x_test", "y_test"), ("train_images", "train_labels", "test_images", "test_labels")],
)
def test_arrays_of_numpy(tmp_path, names):
    labels = np.array([[7], [3], [7], [3]])
    channels_first = np.moveaxis(PIXELS, -1, 1)
    np.savez(
        tmp_path / "a.npz",
        **dict(zip(names, [channels_first[:3], labels[:3], channels_first[3:4], labels[3:]], strict=True)),
    )
    data = images(str(tmp_path / "a.npz")).load(0)
    assert data.train_inputs.tolist() == (PIXELS[:3] / np.float32(255)).tolist()
    assert (data.train_targets.tolist(), data.test_targets.tolist(), data.num_outputs) == ([1, 0, 1], [0], 2)


def test_files_of_mnist_and_its_kin(tmp_path):
    pixels = PIXELS[..., 0]
    head = bytes([0, 0, 8, 3, 0, 0, 0, 5, 0, 0, 0, 4, 0, 0, 0, 6])
    (tmp_path / "emnist-train-images-idx3-ubyte.gz").write_bytes(gzip.compress(head + pixels.tobytes()))
    (tmp_path / "emnist-train-labels-idx1-ubyte").write_bytes(bytes([0, 0, 8, 1, 0, 0, 0, 5, *range(5)]))
    data = images(str(tmp_path)).load(0)
    assert (data.train_inputs.shape, data.test_inputs.shape, data.num_outputs) == ((4, 4, 6), (1, 4, 6), 5)


@pytest.mark.parametrize("num_labels", [1, 2])
def test_files_of_cifar(tmp_path, num_labels):
    rows = np.random.default_rng(1).integers(0, 256, (6, num_labels + 3072), dtype=np.uint8)
    rows[:, num_labels - 1] = [1, 0, 2, 1, 0, 2]
    (tmp_path / "data_batch_1.bin").write_bytes(rows[:2].tobytes())
    (tmp_path / "data_batch_2.bin").write_bytes(rows[2:5].tobytes())
    (tmp_path / "test_batch.bin").write_bytes(rows[5:].tobytes())
    data = images(str(tmp_path)).load(0)
    assert (data.train_inputs.shape, data.test_inputs.shape) == ((5, 32, 32, 3), (1, 32, 32, 3))
    assert (data.train_targets.tolist(), data.test_targets.tolist()) == ([1, 0, 2, 1, 0], [2])
    assert data.train_inputs[4, 1, 2, 1] == np.float32(rows[4, num_labels + 1024 + 32 + 2]) / np.float32(255)


def test_invalid_image_data_raises_dataset_error(tmp_path):
    save(tmp_path / "sizes" / "a", "1.png", PIXELS[0])
    save(tmp_path / "sizes" / "a", "2.png", PIXELS[0][:2])
    (tmp_path / "empty").mkdir()
    (tmp_path / "bad" / "a").mkdir(parents=True)
    (tmp_path / "bad" / "a" / "1.png").write_text("no picture")
    np.savez(tmp_path / "a.npz", x=PIXELS, y=np.arange(4))
    for name, error in {
        "sizes": "images of 4 x 6 and 2 x 6 pixels; set size",
        "empty": "expected a folder for each class",
        "bad": "1.png: cannot be read as an image",
        "a.npz": "got images of shape (5, 4, 6, 3) and 4 labels",
        "none": "cannot be read: No such file",
    }.items():
        with pytest.raises(DatasetError) as raised:
            images(str(tmp_path / name)).load(0)
        assert error in str(raised.value)


@pytest.mark.parametrize(
    ("folders", "num_tested"),
    [
        ("Training/a Training/b Training/c Testing/a", 1),
        ("seg_train/seg_train/a seg_train/seg_train/b seg_train/seg_train/c seg_test/seg_test/a", 1),
        ("pets/a pets/b pets/c", 0),
        ("latest_train/a latest_train/b latest_train/c latest_test/a", 1),
        ("bus car train", 0),
        ("train/a train/b train/c test", 0),
    ],
)
def test_folders_as_archives_have_them(tmp_path, folders, num_tested):
    for folder in folders.split():
        save(tmp_path / folder, "1.png", PIXELS[0])
    data = images(str(tmp_path), test_share=0).load(0)
    assert (sorted(data.train_targets), len(data.test_targets)) == ([0, 1, 2], num_tested)


def test_no_folder_for_training_is_passed_over(tmp_path):
    for folder in ("train_1", "train_2"):
        save(tmp_path / folder / "a", "1.png", PIXELS[0])
    with pytest.raises(DatasetError, match="expected one folder for training; got train_1, train_2"):
        images(str(tmp_path)).load(0)


def test_transparent_pixels_become_white(tmp_path):
    save(tmp_path / "a", "1.png", np.array([[[0, 0, 0, 0], [0, 0, 0, 255]]], np.uint8))
    assert images(str(tmp_path), grey=True).load(0).train_inputs.tolist() == [[[1, 0]]]


def test_arrays_are_converted_as_pictures_are(tmp_path):
    save(tmp_path / "pictures" / "a", "1.png", PIXELS[0])
    np.savez(tmp_path / "a.npz", pixel_values=PIXELS[:1], train_y=[[0, 1]], label_names=["a", "b"], ids=[7])
    one, other = (images(str(tmp_path / name), size=(2, 3), grey=True).load(0) for name in ("pictures", "a.npz"))
    assert one.train_inputs.tolist() == other.train_inputs.tolist()


def test_split_names_are_matched_as_whole_words(tmp_path):
    sets = {"train": 4, "test_strains": 2}
    arrays = {f"x_{name}": np.zeros((num, 2, 2), "uint8") for name, num in sets.items()}
    np.savez(tmp_path / "a.npz", **arrays, **{f"y_{name}": np.arange(num) % 2 for name, num in sets.items()})
    data = images(str(tmp_path / "a.npz")).load(0)
    assert (len(data.train_inputs), len(data.test_inputs)) == (4, 2)


@pytest.mark.parametrize(
    ("name", "pixels"),
    [("1.pgm", np.int32([[0, 51 * 257]])), ("1.tif", np.uint16([[0, 51 * 257]])), ("1.tif", np.float32([[0, 0.2]]))],
)
def test_deep_pixels_keep_their_shades(name, pixels, tmp_path):
    save(tmp_path / "a", name, pixels)
    assert np.rint(255 * images(str(tmp_path), grey=True).load(0).train_inputs).tolist() == [[[0, 51]]]


def test_pixels_without_a_known_white_are_refused(tmp_path):
    save(tmp_path / "a", "1.tif", np.float32([[-3, 900]]))
    with pytest.raises(DatasetError, match="expected pixels of 8 or 16 bits"):
        images(str(tmp_path)).load(0)
