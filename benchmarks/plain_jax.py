"""The baseline for simulated training: the same arithmetic in plain jax, without messages, times or metrics.

By default, the model is a perceptron 784-128-128-10 with tanh, the batch 32 samples per worker, float32.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

SIZES, ROWS, RATE = (784, 128, 128, 10), 32, 0.05
PERIOD = 5


def init(sizes: tuple[int, ...] = SIZES) -> list[dict[str, Any]]:
    """Return parameters."""
    keys = jax.random.split(jax.random.key(0), len(sizes) - 1)
    return [
        {"weight": jax.random.normal(key, (n, m)) * n**-0.5, "bias": jnp.zeros(m)}
        for key, n, m in zip(keys, sizes[:-1], sizes[1:], strict=True)
    ]


def data(num: int = 10_000, width: int = SIZES[0]) -> tuple[Any, Any]:
    """Return inputs and targets."""
    generator = np.random.default_rng(0)
    return jnp.asarray(generator.random((num, width), np.float32)), jnp.asarray(generator.integers(0, 10, num))


def _loss(params: Any, inputs: Any, targets: Any) -> Any:
    for i, layer in enumerate(params):
        inputs = inputs @ layer["weight"] + layer["bias"]
        inputs = jnp.tanh(inputs) if i < len(params) - 1 else inputs
    return -jnp.mean(jax.nn.log_softmax(inputs)[jnp.arange(len(targets)), targets])


def gradient(params: Any, inputs: Any, targets: Any, ids: Any) -> Any:
    """Return the loss and the gradient on some samples."""
    return jax.value_and_grad(_loss)(params, inputs[ids], targets[ids])


def mean(rows: Any) -> Any:
    """Return the mean over the first axis, as a product with a vector."""
    weights = jnp.full(rows.shape[0], 1 / rows.shape[0])
    return (weights @ rows.reshape(rows.shape[0], -1)).reshape(rows.shape[1:])


def apply(params: Any, direction: Any) -> Any:
    """Return the parameters after a step of SGD."""
    return jax.tree.map(lambda p, g: p - RATE * g, params, direction)


@jax.jit
def by_vmap(params: Any, inputs: Any, targets: Any, ids: Any) -> Any:
    """One round: all gradients at once, their mean as a product with a vector."""
    losses, gradients = jax.vmap(gradient, (None, None, None, 0))(params, inputs, targets, ids)
    return losses, apply(params, jax.tree.map(mean, gradients))


@functools.partial(jax.jit, static_argnums=4)
def by_chunks(params: Any, inputs: Any, targets: Any, ids: Any, size: int) -> Any:
    """One round: gradients in chunks, with a running mean."""
    num = len(ids) // size

    def step(total: Any, chunk: Any) -> Any:
        losses, gradients = jax.vmap(gradient, (None, None, None, 0))(params, inputs, targets, chunk)
        return jax.tree.map(lambda t, g: t + mean(g) / num, total, gradients), losses

    zeros = jax.tree.map(jnp.zeros_like, params)
    total, losses = jax.lax.scan(step, zeros, ids.reshape(num, size, -1))
    return losses, apply(params, total)


@jax.jit
def by_scan(params: Any, inputs: Any, targets: Any, ids: Any) -> Any:
    """One round: one gradient after the other, with a running mean."""

    def step(total: Any, rows: Any) -> Any:
        loss, one = gradient(params, inputs, targets, rows)
        return jax.tree.map(lambda t, g: t + g / len(ids), total, one), loss

    total, losses = jax.lax.scan(step, jax.tree.map(jnp.zeros_like, params), ids)
    return losses, apply(params, total)


@jax.jit
def local_step(replicas: Any, inputs: Any, targets: Any, ids: Any) -> Any:
    """One step of each worker on its own model."""
    losses, gradients = jax.vmap(gradient, (0, None, None, 0))(replicas, inputs, targets, ids)
    return losses, apply(replicas, gradients)


@jax.jit
def gossip_step(replicas: Any, inputs: Any, targets: Any, ids: Any) -> Any:
    """One step of D-PSGD on a ring."""
    losses, gradients = jax.vmap(gradient, (0, None, None, 0))(replicas, inputs, targets, ids)
    mixed = jax.tree.map(lambda rows: (jnp.roll(rows, 1, 0) + rows + jnp.roll(rows, -1, 0)) / 3, replicas)
    return losses, apply(mixed, gradients)


@jax.jit
def average(replicas: Any) -> Any:
    """Give every worker the mean of all models."""
    return jax.tree.map(lambda rows: jnp.broadcast_to(mean(rows), rows.shape), replicas)


def training_loop(
    method: str, sizes: tuple[int, ...], num_samples: int, batches: tuple[int, int]
) -> Callable[[int], Any]:
    """Return a function that trains for a number of steps; `batches` is the number of workers and their batch size."""
    inputs, targets = data(num_samples, sizes[0])
    generator = np.random.default_rng(1)
    step = {"diloco": local_step, "gossip": gossip_step}.get(method, by_vmap)
    initial = init(sizes)
    if step is not by_vmap:
        initial = jax.tree.map(lambda leaf: jnp.broadcast_to(leaf, (batches[0], *leaf.shape)), initial)

    def train(num_steps: int) -> Any:
        params = initial
        for number in range(1, num_steps + 1):
            _, params = step(params, inputs, targets, generator.integers(0, num_samples, batches))
            if step is local_step and number % PERIOD == 0:
                params = average(params)
        return jax.block_until_ready(params)

    return train


def round_times(num_workers: int, seconds: float) -> dict[str, float]:
    """Return the time of one synchronous round for each way to compute it [s]."""
    params, (inputs, targets), generator = init(), data(), np.random.default_rng(1)
    ways: dict[str, Callable[[Any, Any], Any]] = {"scan": lambda p, ids: by_scan(p, inputs, targets, ids)}
    if num_workers <= 512:
        ways["vmap"] = lambda p, ids: by_vmap(p, inputs, targets, ids)
    for size in (16, 64):
        if num_workers > size:
            ways[f"vmap_in_chunks_of_{size}"] = lambda p, ids, size=size: by_chunks(p, inputs, targets, ids, size)
    return {name: _round_time(way, params, num_workers, generator, seconds) for name, way in ways.items()}


def _round_time(
    way: Callable[[Any, Any], Any], params: Any, num_workers: int, generator: np.random.Generator, seconds: float
) -> float:
    jax.block_until_ready(way(params, generator.integers(0, 10_000, (num_workers, ROWS))))
    count, start = 0, time.perf_counter()
    while count < 2 or time.perf_counter() - start < seconds:
        _, params = way(params, generator.integers(0, 10_000, (num_workers, ROWS)))
        jax.block_until_ready(params)
        count += 1
    return (time.perf_counter() - start) / count
