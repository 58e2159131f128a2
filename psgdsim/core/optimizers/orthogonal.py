"""Muon: steps along orthogonalised matrices."""

from __future__ import annotations

import fnmatch
import math
from collections.abc import Callable
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.arrays import trees
from psgdsim.base.arrays.layout import Layout, from_matrix, to_matrix
from psgdsim.base.errors import ScenarioError, name_hint
from psgdsim.base.lazy import jax, jnp, optax
from psgdsim.base.parts.settings import Decay, NonNegative, Positive
from psgdsim.base.types import Array, Params
from psgdsim.base.xla.products import matmul
from psgdsim.core.optimizers.arrays import Arrays
from psgdsim.core.optimizers.base import (
    LearningRate,
    LearningRateSchedule,
    Optimizer,
    in_float32,
    register_optimizer,
    with_clip_and_decay,
)

NEWTON_SCHULZ: Final = (3.4445, -4.7750, 2.0315)
"""An iteration of Muon turns each singular value s into a s + b s^3 + c s^5."""

EMBEDDING_PATTERNS: Final = ("tokens", "positions", "*[Ee]mbed*")


@register_optimizer("muon")
def muon(
    *,
    learning_rate: LearningRate = 0.02,
    momentum: Decay = 0.95,
    nesterov: bool = True,
    iterations: Annotated[int, Field(ge=1, le=100)] = 5,
    adam_learning_rate: LearningRate = 1e-3,
    adam_for: tuple[str, ...] | None = None,
    weight_decay: NonNegative = 0.0,
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Step along the orthogonalised momentum of each matrix: Muon; inside `diloco`, this is MuLoCo.

    Newton-Schulz iterations bring the singular values of the momentum near 1; the result is multiplied by
    sqrt(max(1, outputs / inputs)). The model says which axis of an array is the output axis; all other axes count as
    inputs. Vectors and embeddings are trained by AdamW with b1 = 0.9, b2 = 0.95 and eps = 1e-10.

    Source: Jordan et al., "Muon: An optimizer for hidden layers in neural networks", 2024.

    Note:
        The authors iterate in bfloat16, psgdsim in float32. The authors also leave the first and the last layer to
        AdamW: name both layers in `adam_for`.

    Args:
        learning_rate: step size of matrices.
        momentum: share of the sum of gradients that is kept in each step.
        nesterov: whether to use Nesterov's momentum.
        iterations: number of Newton-Schulz iterations.
        adam_learning_rate: step size of all other arrays; the schedule changes both.
        adam_for: patterns of the names of matrices that AdamW trains, such as `layers.0.*`; null for the model's
            embeddings, `tokens`, `positions` and all with `embed` in their name.
        weight_decay: share of the parameters that a step at learning rate 1 removes.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """

    # optax's Muon applies bias correction to the momentum, unlike the authors' version, and varies between releases.
    def direction(arrays: Arrays) -> optax.GradientTransformation:
        def orthogonalised(name: str, update: Array) -> Any:
            return _orthogonalise(update, iterations, arrays.layout.axis(name))

        def at_adam_rate(name: str, update: Array) -> Any:
            has_own_rate = arrays.value("learning_rate", name, update, math.inf) < math.inf
            return -update if has_own_rate else -adam_learning_rate / learning_rate * update

        decay, adam = arrays.decay(weight_decay), optax.scale_by_adam(b2=0.95, eps=1e-10)
        parts = {
            "muon": optax.chain(
                optax.trace(momentum, nesterov), _per_array_transform(orthogonalised), decay, optax.scale(-1.0)
            ),
            "adam": optax.chain(adam, decay, _per_array_transform(at_adam_rate)),
        }
        return optax.partition(parts, lambda params: _muon_or_adam(params, adam_for, arrays.layout))

    return Optimizer(learning_rate, in_float32(with_clip_and_decay(direction, clip_norm)), schedule, is_structured=True)


def _per_array_transform(function: Callable[[str, Array], Any]) -> optax.GradientTransformation:
    return optax.stateless(lambda updates, _params: trees.map_named(function, updates))


def _orthogonalise(update: jax.Array, iterations: int, axis: int) -> Any:
    matrix = to_matrix(update, axis).astype(jnp.float32)
    inputs, outputs = matrix.shape
    wide = matrix.T if inputs > outputs else matrix
    wide /= jnp.linalg.norm(wide) + 1e-7
    a, b, c = NEWTON_SCHULZ
    for _ in range(iterations):
        gram = matmul(wide, wide.T)
        wide = a * wide + matmul(b * gram + matmul(c * gram, gram), wide)
    matrix = wide.T if inputs > outputs else wide * math.sqrt(outputs / inputs)
    return from_matrix(matrix, update.shape, axis).astype(update.dtype)


def _muon_or_adam(params: Params, adam_for: tuple[str, ...] | None, layout: Layout) -> Any:
    """Label each array with the optimizer that trains it."""
    leaves = [(name.replace("/", "."), leaf) for name, leaf in trees.named_leaves(params)]
    names = [name for name, _ in leaves]
    for pattern in adam_for or ():
        if not fnmatch.filter(names, pattern):
            raise ScenarioError(f"optimizer muon: adam_for: no array matches {pattern!r}; {name_hint(pattern, names)}")
    named = {
        name for glob in (EMBEDDING_PATTERNS if adam_for is None else adam_for) for name in fnmatch.filter(names, glob)
    }
    named |= {name for name in names if adam_for is None and layout.is_embedding(name)}
    labels = ["adam" if name in named or sum(side > 1 for side in leaf.shape) < 2 else "muon" for name, leaf in leaves]
    return jax.tree.unflatten(jax.tree.structure(params), labels)
