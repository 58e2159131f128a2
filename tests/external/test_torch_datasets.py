"""PyTorch's data sets as psgdsim's."""

from __future__ import annotations

import random

import jax
import numpy as np
import pytest

from psgdsim.base.errors import DatasetError
from psgdsim.data import from_torch


@pytest.fixture
def torch():
    return pytest.importorskip("torch", reason="needs the extra torch")


class Noisy:
    """Images filled with their index, but for three pixels from the three global generators."""

    def __init__(self, num=40):
        self.targets, self.num_read = [i % 3 for i in range(num)], 0

    def __len__(self):
        return len(self.targets)

    def __getitem__(self, index):
        import torch

        self.num_read += 1
        image = torch.full((2, 4, 5), float(index))
        image[0, 0, :3] = torch.tensor([torch.rand(()), np.random.rand(), random.random()])
        return image, index % 3


def test_samples_are_read_on_demand_and_their_transforms_follow_the_seed_and_the_step(torch):
    samples = Noisy(1000)
    data = from_torch(samples, Noisy()).load(1)
    assert samples.num_read < 20
    assert (data.input_shape, data.num_outputs, data.train_targets.tolist()) == ((4, 5, 2), 3, samples.targets)
    ids, state = np.array([7, 9]), torch.get_rng_state()
    redraw = jax.jit(data.reader.redraw)
    first, again, later = (np.asarray(redraw(ids, jax.random.key(i))[0]) for i in (0, 0, 1))
    assert first[:, 3, 4, 1].tolist() == [7, 9]
    assert (first == again).all()
    assert (first[:, 0, :3, 0] != later[:, 0, :3, 0]).all()
    assert (data.train_inputs[ids] == data.train_inputs[ids]).all()
    assert (data.train_inputs[ids] != from_torch(samples, Noisy()).load(2).train_inputs[ids]).any()
    assert torch.equal(state, torch.get_rng_state())


def test_a_subset_of_tensors_is_split_and_its_floats_are_regression_targets(torch):
    inputs = torch.arange(20.0)[:, None]
    whole = torch.utils.data.TensorDataset(inputs, 2 * inputs)
    data = from_torch(lambda: torch.utils.data.Subset(whole, range(5, 15))).load(0)
    assert sorted([*data.train_inputs[:].ravel(), *data.test_inputs[:].ravel()]) == list(range(5, 15))
    assert (data.train_targets == 2 * data.train_inputs[:]).all()
    assert (len(data.test_targets), data.num_outputs) == (2, 1)


def test_a_list_of_other_targets_is_not_trusted(torch):
    samples = Noisy()
    samples.targets = [0] * 40
    assert from_torch(samples, test_share=0).load(0).num_outputs == 3


@pytest.mark.parametrize(
    ("samples", "message"),
    [
        (iter([]), "train: expected a map-style Dataset"),
        ([{"x": 1}], r"train: sample 0: .*expected a pair \(input, target\)"),
        ([([1.0], "cat")], "expected numbers; got 'cat'"),
        ([([1.0], -100), ([1.0], 1)], "sample 0: expected classes from 0 to 1; got -100"),
    ],
)
def test_other_data_sets_are_refused(torch, samples, message):
    with pytest.raises(DatasetError, match=message):
        from_torch(samples).load(0)


def test_labels_that_a_dataset_changes_are_those_that_count(torch):
    class Poisoned(Noisy):
        def __getitem__(self, index):
            return torch.zeros(2), 7 if index == 123 else int(index % 50 == 1) or index % 3

    data = from_torch(Poisoned(400), test_share=0, num_outputs=8).load(0)
    assert sorted(data.train_targets[:]) == sorted(label for _, label in map(Poisoned().__getitem__, range(400)))
    with pytest.raises(DatasetError, match="sample 123: expected classes from 0 to 2; got 7; give num_outputs"):
        from_torch(Poisoned(400), Poisoned(), num_outputs=3).load(0).train_targets[:]


def test_pytorch_numpy_and_python_rngs_are_seeded_differently(torch):
    class Draws(Noisy):
        def __getitem__(self, index):
            return np.array([int(torch.randint(8, ())), np.random.randint(8), random.randrange(8)], "f"), 0

    np.random.seed(5)
    rows = from_torch(Draws(400), test_share=0).load(0).train_inputs[:]
    assert max(np.mean(rows[:, i] == rows[:, i - 1]) for i in range(3)) < 0.2
    assert np.random.rand() == np.random.RandomState(5).rand()


def test_each_worker_holds_out_a_share_of_its_own_dataset(torch):
    data = from_torch([Noisy(10), Noisy(20), Noisy(1)]).load_batches(0)
    assert np.bincount(data.train_groups).tolist() == [8, 16, 1]
    assert np.bincount(data.test_groups).tolist() == [2, 4]
    assert sorted([*data.train_inputs, *data.test_inputs]) == list(range(31))


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda data: from_torch(data.DataLoader(Noisy())), "train: expected a Dataset; got a DataLoader. Give its"),
        (lambda data: from_torch([Noisy(), Noisy(0)]), "train 1: expected a map-style Dataset with samples"),
        (lambda data: from_torch(Noisy(), data.ChainDataset([])), r"list\(dataset\) makes one"),
        (lambda data: from_torch([Noisy()] * 2, [Noisy()] * 3), "test: expected one Dataset, or 2 as in train; got a"),
        (lambda data: from_torch(Noisy(), targets=[0, 1]), r"targets: expected 40 labels; got shape \(2,\)"),
        (lambda data: from_torch([{"text": "a"}] * 4), "sample 0: .*needs one label per sample: give from_torch targ"),
    ],
)
def test_batches_of_other_data_sets_are_refused(torch, make, message):
    with pytest.raises(DatasetError, match=message):
        make(torch.utils.data).load_batches(0, needs_labels=True)


def test_rows_of_tensors_are_the_batch_of_a_data_loader(torch):
    whole = torch.utils.data.TensorDataset(torch.randn(9, 2, 3), torch.arange(9))
    part = torch.utils.data.Subset(torch.utils.data.Subset(whole, torch.randperm(9)), [7, 1, 4, 2])
    batch = from_torch(part, part).load_batches(0).reader.read(np.array([3, 0, 0]))
    expected = torch.utils.data.default_collate([part[3], part[0], part[0]])
    assert type(batch) is type(expected)
    torch.testing.assert_close(batch, expected, rtol=0, atol=0)
