"""Plain lists as PyTorch's data sets: one list of samples per worker, and samples that are lists themselves."""

from __future__ import annotations

import numpy as np
import pytest

import psgdsim
from psgdsim.data import from_torch
from psgdsim.data.base import DataDemand
from psgdsim.errors import ScenarioError

SAMPLES = {
    "pair": lambda i: (np.full(2, i, "f"), i % 2),
    "pair in a list": lambda i: [np.full(2, i, "f"), i % 2],
    "dict": lambda i: {"x": np.full(2, i, "f")},
    "array": lambda i: np.full(2, i, "f"),
    "text": str,
}


@pytest.fixture(scope="module")
def torch():
    return pytest.importorskip("torch")


def lists(kind, sizes):
    return [[SAMPLES[kind](i) for i in range(size)] for size in sizes]


@pytest.mark.usefixtures("torch")
@pytest.mark.parametrize("sizes", [(3, 4, 5), (2, 2, 2)])
@pytest.mark.parametrize("kind", SAMPLES)
def test_as_many_lists_as_workers_are_their_data_sets(kind, sizes):
    data = from_torch(lists(kind, sizes), lists(kind, (1, 2, 1))).load_batches(0, demand=DataDemand(3, 3))
    assert tuple(np.bincount(data.train_groups)) == sizes
    assert tuple(np.bincount(data.test_groups)) == (1, 2, 1)
    assert "train: its 3 lists are one data set per worker, not samples" in data.source.guesses


@pytest.mark.usefixtures("torch")
@pytest.mark.parametrize(
    ("samples", "collate_fn", "is_guessed"),
    [
        ([[1, 2, 3], [4, 5], [6]], list, False),
        ([[np.zeros(2, "f"), 1]] * 3, None, False),
        ([[np.zeros((2, 2), "f"), np.zeros(2, int)]] * 3, None, False),
        ([(np.zeros(2, "f"), np.zeros(2, "f"))] * 3, None, False),
        ([[{"role": "user"}] * num for num in (1, 2, 3, 4)], list, True),
        ([[("word", 1)] * num for num in (1, 2, 3, 4)], list, True),
        (lists("pair", (2, 2, 2, 2)), None, True),
    ],
    ids=["tokens", "pairs", "masks", "views", "conversations", "tagged words", "twins"],
)
def test_samples_that_are_lists_stay_samples(samples, collate_fn, is_guessed):
    data = from_torch(samples, test_share=0, collate_fn=collate_fn).load_batches(0, demand=DataDemand(3, 3))
    assert (len(data.train_inputs), data.train_groups) == (len(samples), None)
    assert any("lists are samples" in guess for guess in data.source.guesses) == is_guessed


@pytest.mark.parametrize("has_loss", [True, False])
def test_each_client_trains_on_its_own_list(torch, tiny, tmp_path, has_loss):
    def loss(net, batch):
        return torch.nn.functional.cross_entropy(net(batch[0]), batch[1])

    tiny |= {"strategy": {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}, "max_steps": 1}
    objects = {
        "model": psgdsim.models.from_torch(lambda: torch.nn.Linear(2, 2), loss=loss if has_loss else None),
        "data": from_torch(lists("pair", (8, 16, 24)), *lists("pair", [8])),
    }
    steps = psgdsim.run(tiny, **objects, out=tmp_path / "run").steps
    assert [steps["samples"][steps["rank"] == rank][0] for rank in range(3)] == [8, 16, 24]
    with pytest.raises(ScenarioError, match="expected 4 Datasets, one per worker; got 3"):
        psgdsim.run(tiny | {"world_size": 4}, **objects, out=tmp_path / "other")
