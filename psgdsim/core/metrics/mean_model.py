"""The mean of the workers' models, which is the result of a strategy without a shared model, and their spread.

The mean is an observation: no program computes it, and it takes no time and no bytes of the run.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import StrategyError
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Array, Params
from psgdsim.models.base import Model, split_state

DISTANCE_COLUMN: Final = "replica_distance"

BLOCK_SIZE: Final = 2**17
"""The values of several workers that are processed at once, so that temporary arrays stay in the CPU's cache."""

Replicas = Mapping[int, Sequence[Params]]
"""The models of each worker, by rank."""


class MeanModel(NamedTuple):
    """The mean of the workers' models, and the root mean square of their distances from the mean."""

    params: Params
    distance: float


def mean_models(model: Model, replicas: Replicas) -> list[MeanModel]:
    """Return the mean of each model that the workers train.

    Raises:
        StrategyError: the workers' models differ in number, structure or shapes.
    """
    by_rank = [replicas[rank] for rank in sorted(replicas)]
    try:
        return [mean_model(model, versions) for versions in zip(*by_rank, strict=True)]
    except ValueError as error:
        raise StrategyError(
            f"expected models of the same shapes from all workers in node.checkpoint, to score their mean: {error}"
        ) from None


def mean_model(model: Model, versions: Sequence[Params]) -> MeanModel:
    """Return the mean of the workers' versions of one model."""
    structure: Any = jax.tree.structure(versions[0])
    arrays = zip(*map(structure.flatten_up_to, versions), strict=True)
    return mean_of_stacks(model, structure, list(arrays))


def mean_of_stacks(model: Model, structure: Any, stacks: Sequence[Sequence[Array]]) -> MeanModel:
    """Return the mean model, given for each leaf of `structure` the arrays of all workers."""
    means = [_mean_array(stack) for stack in stacks]
    variances = structure.unflatten(map(_total_variance, stacks, means))
    trained = split_state(variances)[0] if model.has_shared_state else variances
    return MeanModel(structure.unflatten(means), math.sqrt(sum(jax.tree.leaves(trained))))


def _mean_array(stack: Sequence[Array]) -> np.ndarray:
    first = np.asarray(stack[0])
    if not jnp.issubdtype(first.dtype, jnp.inexact):  # a counter has no mean of its own type
        return first
    wide = np.complex128 if first.dtype.kind == "c" else np.float64
    with np.errstate(all="ignore"):  # a run may have diverged
        total = sum(block.sum(axis=0, dtype=wide) for block in _blocks(stack, first.shape))
        return np.asarray(total / len(stack), first.dtype)


def _total_variance(stack: Sequence[Array], mean: np.ndarray) -> float:
    """Return the mean squared distance of the workers' arrays from their mean."""
    center = mean.astype(jnp.promote_types(mean.dtype, jnp.float32))
    with np.errstate(all="ignore"):
        gaps = (np.abs(block - center) for block in _blocks(stack, mean.shape))
        return sum(float(np.square(gap, dtype=float).sum()) for gap in gaps) / len(stack)


def _blocks(stack: Sequence[Array], shape: tuple[int, ...]) -> Iterator[np.ndarray]:
    """Yield the arrays of a few workers at a time, stacked."""
    num = max(1, BLOCK_SIZE // max(1, math.prod(shape)))
    for start in range(0, len(stack), num):
        block = np.asarray(stack[start : start + num])
        if block.shape[1:] != shape:
            raise ValueError(f"got arrays of shapes {shape} and {block.shape[1:]}")
        yield block
