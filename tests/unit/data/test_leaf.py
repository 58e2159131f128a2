"""FEMNIST, Sent140 and Shakespeare in the layout that LEAF's scripts write."""

from __future__ import annotations

import json

import numpy as np
import pytest

from psgdsim import data
from psgdsim.data.reading import cache as table_cache
from psgdsim.errors import DatasetError


def write(folder, split, number, users):
    (folder / split).mkdir(exist_ok=True)
    content = {"users": list(users), "num_samples": [len(y) for _, y in users.values()]}
    content["user_data"] = {user: {"x": x, "y": y} for user, (x, y) in users.items()}
    (folder / split / f"all_data_{number}_niid_0_keep_0_{split}_9.json").write_text(json.dumps(content))


def texts_of(rows):
    return [bytes(row[row >= 0].tolist()).decode() for row in rows]


def test_femnist_has_images_and_writers(tmp_path, monkeypatch):
    monkeypatch.setattr(table_cache, "MIN_NBYTES", 0)
    monkeypatch.setattr(table_cache, "compile_cache_root", lambda: tmp_path / ".cache")
    pixels = np.random.default_rng(0).integers(256, size=(7, 28, 28)) / 255
    x = pixels.reshape(7, -1).tolist()
    write(tmp_path, "train", 0, {"b": (x[:2], [0, 61]), "empty": ([], [])})
    write(tmp_path, "train", 1, {"a": (x[2:4], [10, 2])})
    write(tmp_path, "test", 0, {"a": (x[4:5], [2]), "new": (x[5:6], [0]), "b": (x[6:], [61])})
    write(tmp_path, "all_data", 0, {"a": (x, [1] * 7)})
    for _ in ("parsed", "cached"):
        found = data.images(str(tmp_path)).load(0)
        np.testing.assert_allclose(np.concatenate([found.train_inputs, found.test_inputs]), pixels, atol=1e-6)
        assert (found.num_outputs, found.train_targets.tolist(), found.has_images) == (62, [0, 61, 10, 2], True)
        assert (found.train_groups.tolist(), found.test_groups.tolist()) == ([0, 0, 1, 1], [1, 2, 0])
    alone = data.images(str(tmp_path / "train"), size=(14, 14), test_share=0.25).load(0)
    assert (alone.train_inputs.shape, len(alone.test_groups)) == ((2, 14, 14), 2)
    assert set(alone.train_groups).isdisjoint(alone.test_groups)


@pytest.mark.parametrize("x", [[[0.5] * 5], ["a.jpg"], [[0.5] * 4, [0.5] * 9]])
def test_image_loader_refuses_leaf_data_that_is_not_square_images(tmp_path, x):
    write(tmp_path, "train", 0, {"u": (x, [0] * len(x))})
    with pytest.raises(DatasetError, match=r"train_9\.json: user 'u': expected each x to be .* a square image"):
        data.images(str(tmp_path / "train")).load(0)


def test_sent140_has_fields(tmp_path):
    tweets = [' so "good", really ', "NA"]
    x = [["1467810369", "Mon Apr 06 22:19:45 PDT 2009", "NO_QUERY", "u", tweet, "training"] for tweet in tweets]
    for split in ("train", "test"):
        write(tmp_path, split, 0, {"u": (x, [1, 0])})
    (tmp_path / "raw_data").mkdir()
    (tmp_path / "raw_data" / "training.csv").write_text("0,1\n")
    found = data.table(str(tmp_path), text="x.5").load(0)
    assert (texts_of(found.train_inputs), found.test_targets.tolist()) == (tweets, [1, 0])
    assert found.test_groups.tolist() == [0, 0]


@pytest.mark.parametrize("train", [" ,-?.a1\"'", "-?", "12 .", "1234a"])
def test_every_character_of_shakespeare_is_a_class(tmp_path, train):
    x = [f" to be {each}".ljust(80) for each in train]
    write(tmp_path, "train", 0, {"HAMLET": (x, list(train))})
    write(tmp_path, "test", 0, {"HAMLET": (x[1:2], [train[1]])})
    found = data.table(str(tmp_path), text="x", length=80).load(0)
    assert texts_of(found.train_inputs) == x
    assert "".join(found.class_names[each] for each in [*found.train_targets, *found.test_targets]) == train + train[1]
