"""The models and options that published set-ups need."""

from __future__ import annotations

import math

import jax
import numpy as np
import pytest
from ground_truth.by_hand import SCENARIO, trained

from psgdsim.base.arrays import trees
from psgdsim.base.errors import ScenarioError
from psgdsim.models import cnn, mlp
from psgdsim.models.binary_linear import binary_linear

KEY = jax.random.key(3)
LOSSES = {
    "logistic": lambda margins: np.log1p(np.exp(-margins)),
    "hinge": lambda margins: np.maximum(0, 1 - margins),
    "sigmoid_squared": lambda margins: (1 - 1 / (1 + np.exp(-margins))) ** 2,
}


def shapes_of(model, inputs, outputs=10):
    return jax.eval_shape(lambda key: model.init(key, inputs, outputs), KEY)


@pytest.mark.parametrize("loss", LOSSES)
def test_a_binary_model_is_its_formula(loss):
    model = binary_linear(loss, l2=0.2, nonconvex=0.3)
    params = {"bias": np.float32([0.5]), "weight": np.float32([[1], [-2]])}
    outputs, labels = model.apply(params, np.float32([[2, 0], [0, 1], [0, 0]])), np.int32([1, 1, 0])
    penalty = 0.2 * 5 / 2 + 0.3 * (1 / 2 + 4 / 5)
    np.testing.assert_allclose(model.loss(outputs, labels), LOSSES[loss](np.array([2.5, -1.5, -0.5])) + penalty, 1e-6)
    assert model.is_correct(outputs, labels).tolist() == [True, False, False]


def test_a_binary_model_needs_two_classes_and_no_bias():
    assert trees.shapes(shapes_of(binary_linear(bias=False), (3,), 2)) == {"weight": "float32[3, 1]"}
    with pytest.raises(ScenarioError, match="needs data with two classes; got 10"):
        shapes_of(binary_linear(), (3,))


@pytest.mark.parametrize(
    ("model", "num"),
    [
        (cnn((20, 50), 5, (500,), padding="valid"), 431_080),  # Caffe's LeNet
        (cnn((32, 64), 3, (128,), padding="valid", pooling="last"), 1_199_882),  # PyTorch's example for MNIST
    ],
)
def test_known_networks_have_their_sizes(model, num):
    params = shapes_of(model, (28, 28))
    assert sum(leaf.size for leaf in jax.tree.leaves(params)) == num
    assert jax.eval_shape(model.apply, params, np.zeros((2, 28, 28), np.float32)).shape == (2, 10)


def test_images_that_valid_convolutions_use_up_are_refused():
    shapes_of(cnn(padding="valid"), (16, 16))
    with pytest.raises(ScenarioError, match="sides of at least 16; got 15 x 28"):
        shapes_of(cnn(padding="valid"), (15, 28))


def test_pytorchs_initialization_is_uniform_within_the_inverse_root_of_the_fan_in():
    [layer] = mlp((), initialization="pytorch").init(KEY, (16,), 2000)["layers"]
    for array in layer.values():
        assert 0.24 < np.abs(array).max() <= 1 / 4
        assert float(array.std()) == pytest.approx(1 / 4 / math.sqrt(3), rel=0.03)


@pytest.mark.parametrize("dropout", [(0.3, 0.0), (0.0, 0.3)])
def test_dropout_of_a_cnn_keeps_the_mean_where_it_is_linear(dropout):
    model, generator = cnn((2, 2), 3, (3,), dropout=dropout), np.random.default_rng(0)
    params = jax.tree.map(lambda like: generator.random(like.shape, np.float32), shapes_of(model, (4, 4)))
    images = np.ones((4000, 4, 4), np.float32)
    noisy, plain = jax.jit(model.noisy_apply)(params, images, KEY), jax.jit(model.apply)(params, images)
    np.testing.assert_allclose(noisy.mean(axis=0), plain[0], rtol=0.03)
    assert noisy.std(axis=0).min() > 0.1 * plain.min()


def test_a_binary_model_trains_in_buckets_as_without():
    settings = {"model": {"kind": "binary_linear", "l2": 0.1}, "data": {**SCENARIO["data"], "num_classes": 2}}
    plain, buckets = (trained({"kind": "all_reduce", "bucket_size": size}, **settings) for size in (None, "1 KiB"))
    np.testing.assert_allclose(buckets, plain, atol=1e-6)
