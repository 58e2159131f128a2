"""A classifier of flax, equinox or haiku may end in a softmax or in sigmoids."""

from __future__ import annotations

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import psgdsim
from psgdsim import models

nn = pytest.importorskip("flax.linen")
eqx = pytest.importorskip("equinox")
hk = pytest.importorskip("haiku")


def in_flax(end, predict="class"):
    class Net(nn.Module):
        num_outputs: int

        @nn.compact
        def __call__(self, rows, *, train):
            return end(nn.Dense(self.num_outputs)(rows), train)

    return models.from_flax(Net, predict)


def in_equinox(end):
    def make(shape, num_outputs, key):
        layer = eqx.nn.Linear(*shape, num_outputs, key=key)
        return eqx.nn.Sequential([layer, eqx.nn.Lambda(lambda logits: end(logits, None))])

    return models.from_equinox(make)


def in_haiku(end):
    return models.from_haiku(lambda rows, num_outputs: end(hk.Linear(num_outputs)(rows), None))


def softmax(logits, _):
    return jax.nn.softmax(logits)


def by_hand_in_a_jit(logits, _):
    return jax.jit(lambda x: jnp.exp(x) / jnp.exp(x).sum(-1, keepdims=True))(logits)


def only_in_evaluation(logits, is_training):
    return logits if is_training else jax.nn.softmax(logits)


@pytest.mark.parametrize(
    ("make", "end"),
    [
        (in_flax, softmax),
        (in_flax, by_hand_in_a_jit),
        (in_flax, only_in_evaluation),
        (in_equinox, softmax),
        (in_haiku, softmax),
    ],
)
def test_a_final_softmax_changes_no_loss(make, end, tiny, tmp_path):
    del tiny["model"]
    tiny["data"] = {"kind": "synthetic_classification"}
    got = psgdsim.run(tiny, model=make(end), out=tmp_path / "softmax")
    expected = psgdsim.run(tiny, model=make(lambda logits, _: logits), out=tmp_path / "logits")
    np.testing.assert_allclose(got.steps["loss"], expected.steps["loss"], rtol=1e-4)
    assert got.summary["final"] == pytest.approx(expected.summary["final"], rel=1e-4)


def test_sigmoids_are_divided_by_their_sum():
    plain, model = in_flax(lambda logits, _: logits), in_flax(lambda logits, _: jax.nn.sigmoid(logits))
    logits, got = (each.apply(each.init(jax.random.key(0), (2,), 3), jnp.ones((1, 2))) for each in (plain, model))
    sigmoids = jax.nn.sigmoid(logits)
    np.testing.assert_allclose(model.loss(got, jnp.array([1])), -np.log(sigmoids[:, 1] / sigmoids.sum()), rtol=1e-5)


@pytest.mark.parametrize(
    ("end", "predict"), [(softmax, "number"), (lambda logits, _: logits / 2, "class")], ids=["shares", "a temperature"]
)
def test_other_outputs_stay_as_they_are(end, predict):
    def outputs(model):
        return model.apply(model.init(jax.random.key(0), (2,), 3), jnp.ones((1, 2)))

    logits = outputs(in_flax(lambda logits, _: logits))
    np.testing.assert_allclose(outputs(in_flax(end, predict)), end(logits, False), rtol=1e-6)
