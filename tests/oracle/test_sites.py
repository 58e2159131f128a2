"""Data that stays at its sites, against numpy on the same files and against the pooled files."""

from __future__ import annotations

import json

import numpy as np
import pytest
from builders.site_files import DATA, SITES, PlainFedAvg, probabilities, read_rows, scenario, write_rows, write_sites
from PIL import Image

import psgdsim
from psgdsim.cli.verify.checks import at_most
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build

ROUNDS = 6
ALL_REDUCE = {"kind": "all_reduce"}


@pytest.fixture(autouse=True)
def _islands(tmp_path, monkeypatch):
    write_sites(tmp_path)
    monkeypatch.chdir(tmp_path)


def as_matrix(params):
    return np.vstack([params["bias"], params["weight"]]).astype(float)


def dataset(data, **changes):
    return build(from_dict(scenario(data=data, **changes))).task.dataset


def all_rows(data, name):
    """Return the rows of all sites, without the made-up ones that follow."""
    ids = getattr(data.sites[-1], name.split("_")[0] + "_ids")
    return getattr(data, name)[np.arange(ids.stop)]


def test_fedavg_on_three_islands_equals_a_plain_loop(tmp_path, row):
    loop, start = PlainFedAvg(tmp_path), as_matrix(psgdsim.run(scenario(max_steps=0)).params)
    expected = loop.trained(start, ROUNDS)
    run = psgdsim.run(scenario(max_steps=ROUNDS))
    assert abs(expected - start).max() > 0.5
    error = float(abs(as_matrix(run.params) - expected).max())
    row(at_most("FedAvg at three sites: largest difference", 1e-5, error, "a loop in numpy on the sites' files"))


def test_the_scores_of_each_site_and_their_total_are_those_of_numpy(tmp_path):
    run = psgdsim.run(scenario(evaluate={"every": None, "metrics": ["f1"]}, max_steps=1))
    loop, model, final = PlainFedAvg(tmp_path), as_matrix(run.params), run.summary["final"]

    def scores(parts):
        inputs, classes = map(np.concatenate, zip(*parts, strict=True))
        chances = probabilities(model, inputs)
        return -np.log(chances[np.arange(len(classes)), classes]).mean(), chances.argmax(axis=1), classes

    for site, part in zip(SITES, loop.test, strict=True):
        loss, guesses, classes = scores([part])
        own = run.summary["sites"][site]["final"]
        assert (own["test_loss"], own["test_accuracy"]) == pytest.approx((loss, np.mean(guesses == classes)), rel=1e-5)
    loss, guesses, classes = scores(loop.test)
    f1 = np.mean([2 * np.sum((guesses == c) & (classes == c)) / np.sum([guesses == c, classes == c]) for c in range(3)])
    expected = loss, np.mean(guesses == classes), f1, scores(loop.train)[0]
    assert [final[name] for name in ("test_loss", "test_accuracy", "f1", "train_loss")] == pytest.approx(expected, 1e-5)


def test_a_mean_of_gradients_counts_every_sample_the_same(tmp_path):
    """The sites have batches of one size, and each batch's gradient counts by its site's samples."""
    start, sites = as_matrix(psgdsim.run(scenario(max_steps=0)).params), PlainFedAvg(tmp_path).train
    run = psgdsim.run(scenario(strategy=ALL_REDUCE, batch_size=16, max_steps=1))
    blocks, gradients = build(run.scenario).task.blocks(3), []
    for rank, site in enumerate(sites):
        inputs, classes = (rows[blocks.ids(1, rank) - blocks.shard(rank)[0]] for rows in site)
        gradients.append(inputs.T @ (probabilities(start, inputs) - np.eye(3)[classes]) / 16)
    expected = start - 0.1 * np.average(gradients, axis=0, weights=[len(classes) for _, classes in sites])
    np.testing.assert_allclose(as_matrix(run.params), expected, atol=1e-6)


@pytest.mark.parametrize(
    "keys", [{}, {"standardize": False}, {"target": "body_mass_g", "predict": "number", "scale_target": True}], ids=str
)
def test_tables_are_encoded_as_if_they_had_been_pooled(tmp_path, keys):
    for name in ("train.csv", "test.csv"):
        write_rows(tmp_path / name, [row for site in SITES for row in read_rows(tmp_path / site / name)])
    model = {"kind": "linear_regression" if "predict" in keys else "softmax_regression"}
    at_sites = dataset(DATA | keys, model=model)
    pooled = dataset(DATA | keys | {"path": "train.csv", "test_path": "test.csv", "sites": []}, model=model)
    for name in ("train_inputs", "train_targets", "test_inputs", "test_targets"):
        np.testing.assert_allclose(all_rows(at_sites, name), getattr(pooled, name), atol=1e-6)
    assert (at_sites.class_names, at_sites.source.inputs) == (pooled.class_names, pooled.source.inputs)


def test_libsvm_files_get_the_features_that_any_site_has(tmp_path):
    texts = {"a": "1 1:2 2:1\n-1 1:4\n1 2:3\n", "b": "-1 1:1 4:5\n-1 3:2\n", "c": "1 1:7\n1 1:3\n"}
    texts = {name: text * 10 for name, text in texts.items()}  # so that no value is rare
    for name, text in {**texts, "all": "".join(texts.values())}.items():
        (tmp_path / f"{name}.libsvm").write_text(text, encoding="utf-8")
    table = {"kind": "table", "test_share": 0, "in_order": True}
    at_sites = dataset(table | {"path": "${site}.libsvm", "sites": [*texts]})
    pooled = dataset(table | {"path": "all.libsvm"})
    np.testing.assert_allclose(all_rows(at_sites, "train_inputs"), pooled.train_inputs, atol=1e-6)
    assert all_rows(at_sites, "train_targets").tolist() == pooled.train_targets.tolist()


def test_images_get_the_classes_and_the_scales_of_all_sites(tmp_path):
    generator, pixels = np.random.default_rng(0), []
    classes = {"biscoe": ["ant", "cat", "cat"], "dream": ["bee"] * 4, "torgersen": ["bee", "cat"]}
    for rank, (site, names) in enumerate(classes.items()):
        for i, name in enumerate(sorted(names * 5), start=10):
            pixels.append(generator.integers(80 * (rank + 1), size=(4, 4, 3), dtype=np.uint8))
            for split in ("train", "test"):
                (folder := tmp_path / "images" / site / split / name).mkdir(parents=True, exist_ok=True)
                Image.fromarray(pixels[-1]).save(folder / f"{i}.png")
    data = dataset({"kind": "images", "path": "images/${site}", "standardize": True, "sites": SITES})
    expected = (pixels - np.mean(pixels, axis=(0, 1, 2))) / np.std(pixels, axis=(0, 1, 2))
    np.testing.assert_allclose(all_rows(data, "train_inputs"), expected, atol=1e-5)
    assert all_rows(data, "train_targets").tolist() == np.repeat([0, 2, 2, 1, 1, 1, 1, 1, 2], 5).tolist()


def test_the_loss_of_conversations_is_that_of_the_pooled_tokens(tmp_path):
    talks = {
        site: [{"prompt": "hi" * i, "completion": site * i} for i in range(1, 2 + len(site) // 2)] for site in SITES
    }
    for name, rows in {**talks, "all": [row for own in talks.values() for row in own]}.items():
        for split, part in (("train", rows), ("test", rows[::-1])):
            (tmp_path / f"{name}_{split}.jsonl").write_text("\n".join(map(json.dumps, part)), encoding="utf-8")
    model = {"kind": "transformer", "layers": 1, "width": 8, "heads": 1}

    def final(name, **keys):
        data = {"kind": "chat", "path": f"{name}_train.jsonl", "test_path": f"{name}_test.jsonl", **keys}
        return psgdsim.run(scenario(model=model, data=data, batch_size=2, max_steps=0)).summary["final"]

    at_sites, pooled = final("${site}", sites=SITES), final("all")
    for name in ("train_loss", "test_loss", "test_accuracy"):
        assert at_sites[name] == pytest.approx(pooled[name], rel=1e-5)
