"""Models with a state: batch normalisation, dropout and a dense layer in each library, and one without any."""

from __future__ import annotations

import jax.numpy as jnp

from psgdsim import models
from psgdsim.models.layers import cross_entropy


def linen(state):
    from flax import linen as nn

    class Net(nn.Module):
        outputs: int

        @nn.compact
        def __call__(self, rows, train):
            rows = nn.BatchNorm(use_running_average=not train, momentum=0.9)(rows)
            return nn.Dense(self.outputs)(nn.Dropout(0.2, deterministic=not train)(rows))

    return models.from_flax(Net, state=state)


def nnx(state):
    from flax import nnx as nn

    def make(shape, outputs, rngs):
        norm = nn.BatchNorm(*shape, momentum=0.9, rngs=rngs)
        return nn.Sequential(norm, nn.Dropout(0.2, rngs=rngs), nn.Linear(*shape, outputs, rngs=rngs))

    return models.from_nnx(make, state=state)


def equinox(state):
    from equinox import nn

    def make(shape, outputs, key):
        norm = nn.BatchNorm(*shape, "batch", momentum=0.9, mode="batch")
        return nn.Sequential([norm, nn.Dropout(0.2), nn.Linear(*shape, outputs, key=key)])

    return models.from_equinox(make, state=state)


def haiku(state):
    import haiku as hk

    def forward(rows, outputs, is_training):
        rows = hk.BatchNorm(create_scale=True, create_offset=True, decay_rate=0.9)(rows, is_training)
        return hk.Linear(outputs)(hk.dropout(hk.next_rng_key(), 0.2, rows) if is_training else rows)

    return models.from_haiku(forward, state=state)


@models.register_model("library_for_test")
def module(library: str, state: str = "auto", dtype: str = "float32") -> models.Model:
    """Classify with a module of a library."""
    make = {"flax.linen": linen, "flax.nnx": nnx, "equinox": equinox, "haiku": haiku}[library]
    return models.in_precision(make(state), dtype)


@models.register_model("centred_for_test")
def centred(state: str = "auto") -> models.Model:
    """Classify rows less their mean."""

    def init(key, shape, outputs):
        return {"weight": jnp.eye(*shape, outputs), "state": jnp.full(shape, 5.0)}

    def train(params, rows, key):
        return (rows - rows.mean(0)) @ params["weight"], 0.9 * params["state"] + 0.1 * rows.mean(0)

    def apply(params, rows):
        return (rows - params["state"]) @ params["weight"]

    return models.Model(
        init, apply, cross_entropy, stateful_apply=train, state=state, facts=models.Facts(state_batches=100)
    )
