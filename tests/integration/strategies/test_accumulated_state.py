"""With `accumulation`, running means move once per micro-batch, as in PyTorch."""

from __future__ import annotations

import jax.numpy as jnp
import pytest
from builders.scenarios import small_scenario

import psgdsim
from psgdsim import models
from psgdsim.models.layers import cross_entropy


def counting_model():
    """Return a linear model whose state counts the batches that it has seen."""

    def init(_key, _shape, num_outputs):
        return {"weight": jnp.zeros((64, num_outputs)), "state": jnp.zeros(())}

    def apply(params, inputs):
        return inputs.reshape(-1, 64) @ params["weight"]

    def train(params, inputs, _key):
        return apply(params, inputs), params["state"] + 1

    return models.Model(init, apply, cross_entropy, stateful_apply=train, state="shared")


@pytest.mark.parametrize("bucket_size", [None, "1 kB"])
def test_shared_state_moves_once_per_micro_batch(bucket_size, tmp_path):
    strategy = {"kind": "all_reduce", "accumulation": 4, "bucket_size": bucket_size}
    job = small_scenario(world_size=1, batch_size=8, max_steps=2, strategy=strategy, without=["model"])
    assert psgdsim.run(job, model=counting_model(), out=tmp_path / "run").params["state"] == 8
