"""A fingerprint that distinguishes machines whose results differ in the last bits."""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.xla.jit import device_name

if TYPE_CHECKING:
    from psgdsim.scenario.experiment import Experiment

MATRIX_SIZE: Final = 96


@functools.cache
def is_on_host() -> bool:
    """Return whether jax's arrays are in host memory, accessible to numpy."""
    return jax_backend() == "cpu"


def jax_backend() -> str:
    """Return jax's backend; an accelerator may sum in a different order on each call."""
    return str(jax.default_backend())


def device() -> str:
    """Return the name of the device that this process computes on."""
    return device_name(jax.local_devices()[0])


def rounding_fingerprint() -> str:
    """Return a string that is equal on machines that round sums, products and functions alike.

    Compilers sum in a different order, and round less often, on a CPU with wider or fused instructions.
    """

    def compute(x: Any) -> Any:
        product = x @ x.T
        return product, jnp.tanh(x * x + x), jnp.exp(x).sum(axis=0), product.mean()

    # Spread evenly, with no function that may round differently.
    numbers = np.arange(MATRIX_SIZE * MATRIX_SIZE) * 7919 % 10007
    results = jax.jit(compute)((numbers / 10007).astype(np.float32).reshape(MATRIX_SIZE, MATRIX_SIZE))
    # Two models of GPU may agree on this sample and still have other kernels for other shapes.
    return f"{jax_backend()} {trees.digest(results)[:16]} {jax.local_devices()[0].device_kind}"


def can_resync_replicas(experiment: Experiment) -> bool:
    """Return whether several ranks hold the same models, and all are present at the end of each step."""
    strategy = experiment.strategy
    are_all_there = strategy.is_lock_step and not strategy.recovery.survives_loss and not strategy.recovery.awaits_lost
    return are_all_there and len(strategy.replicas(experiment.world_size)) > 1
