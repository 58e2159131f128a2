"""Schedule-free optimizers, which average their iterates."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NamedTuple

from pydantic import Field

from psgdsim.base.lazy import jax, jnp, optax
from psgdsim.base.parts.settings import Decay, NonNegative, Positive
from psgdsim.base.types import Params
from psgdsim.core.optimizers.arrays import Arrays
from psgdsim.core.optimizers.base import (
    LearningRate,
    Optimizer,
    in_float32,
    register_optimizer,
    with_clip_and_decay,
)


@register_optimizer("schedule_free")
def schedule_free(
    *,
    learning_rate: LearningRate = 2.5e-3,
    base: Literal["adamw", "sgd"] = "adamw",
    b1: Decay = 0.9,
    b2: Decay = 0.999,
    eps: Positive = 1e-8,
    warmup_steps: Annotated[int, Field(ge=0)] = 0,
    weight_decay: NonNegative = 0.0,
    clip_norm: Positive | None = None,
) -> Optimizer:
    """Average the iterates instead of lowering the learning rate: schedule-free AdamW or SGD.

    z makes the steps of `base`, without momentum. x is the mean of all z, weighted by the squares of their learning
    rates. Gradients are taken at y = b1 x + (1 - b1) z; x is evaluated and saved. That needs the strategy
    `all_reduce`, `coded_shuffle` or `gradient_coding`.

    Source: Defazio et al., "The Road Less Scheduled", NeurIPS 2024, arXiv 2405.15682.

    Args:
        learning_rate: step size of z.
        base: `adamw` divides the gradient by its running magnitude; `sgd` takes it as it is.
        b1: share of x in y; 0 is Polyak's averaging.
        b2: decay rate of the running mean of squared gradients.
        eps: added to the denominator for numerical stability.
        warmup_steps: length of the warm-up; its step s has the factor s / warmup_steps.
        weight_decay: share of y that a step at learning rate 1 removes from z.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
    """

    def direction(arrays: Arrays) -> optax.GradientTransformation:
        scaled = [optax.scale_by_rms(b2, eps, eps_in_sqrt=False, bias_correction=True)] if base == "adamw" else []
        return optax.chain(*scaled, arrays.decay(weight_decay), _averaging_transform(b1, max(1, warmup_steps)))

    def to_average(opt_state: Any) -> Any:
        averaging: _AveragingState = opt_state[-1][-1]
        return jax.tree.map(lambda lead: (b1 - 1) * lead, averaging.lead)

    return Optimizer(learning_rate, in_float32(with_clip_and_decay(direction, clip_norm)), to_average=to_average)


class _AveragingState(NamedTuple):
    """The step count, the sum of the steps' weights, and z - x at learning rate 1."""

    step: Any
    weight: Any
    lead: Any


def _averaging_transform(b1: float, warmup_steps: int) -> optax.GradientTransformation:
    """Return the transformation from gradients to steps of y; optax's stores z and so needs the learning rate."""

    def init(params: Params) -> _AveragingState:
        return _AveragingState(
            jnp.int32(0), jnp.float32(0), jax.tree.map(lambda p: jnp.zeros(p.shape, "float32"), params)
        )

    def update(gradient: Params, state: _AveragingState, _params: Params) -> tuple[Any, _AveragingState]:
        factor = jnp.minimum((state.step + 1) / warmup_steps, 1.0)
        weight = state.weight + factor**2
        share = factor**2 / weight
        ahead = jax.tree.map(lambda lead, g: lead - factor * g, state.lead, gradient)
        moves = jax.tree.map(lambda lead, g: b1 * share * lead - (1 - b1) * factor * g, ahead, gradient)
        return moves, _AveragingState(state.step + 1, weight, jax.tree.map(lambda lead: (1 - share) * lead, ahead))

    return optax.GradientTransformation(init, update)
