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
    augment = jax.jit(data.augment)
    first, again, later = (np.asarray(augment(data.train_inputs[ids], ids, jax.random.key(i))) for i in (0, 0, 1))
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
        ([([1.0], -100), ([1.0], 1)], "expected classes from 0 to 1; got -100"),
    ],
)
def test_other_data_sets_are_refused(torch, samples, message):
    with pytest.raises(DatasetError, match=message):
        from_torch(samples).load(0)
