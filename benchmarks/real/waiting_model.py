"""A perceptron whose gradients wait instead of computing, as if each host had an accelerator of its own."""

from __future__ import annotations

import os
import time
from dataclasses import replace

import jax
import numpy as np

import psgdsim
from psgdsim.models.base import Model
from psgdsim.models.mlp import mlp

VARIABLE = "SECONDS_PER_SAMPLE"
"""Only the hosts have it, so the simulator learns the time from the scenario or a calibration alone."""


def _wait(cotangents: np.ndarray) -> np.ndarray:
    time.sleep(float(os.environ[VARIABLE]) * np.prod(cotangents.shape[:-1]))
    return cotangents


@jax.custom_gradient
def _with_slow_gradient(outputs: jax.Array) -> tuple[jax.Array, object]:
    return outputs, lambda cotangents: jax.pure_callback(_wait, cotangents, cotangents, vmap_method="expand_dims")


@psgdsim.register_model("waiting_mlp")
def waiting_mlp(width: int = 350) -> Model:
    """Classify with one hidden layer, by default like the model of `cluster_speedup`."""
    model = mlp(hidden=(width,))
    if VARIABLE not in os.environ:
        return model
    return replace(model, apply=lambda params, inputs: _with_slow_gradient(model.apply(params, inputs)))
