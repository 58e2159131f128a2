"""Optimizers that step along the gradient, a decaying sum of gradients, or the sign of that sum."""

from __future__ import annotations

from dataclasses import replace

from psgdsim.base.lazy import optax
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Decay, NonNegative, Positive
from psgdsim.base.types import SgdSettings
from psgdsim.core.optimizers.arrays import Arrays
from psgdsim.core.optimizers.base import (
    LearningRate,
    LearningRateSchedule,
    Optimizer,
    in_float32,
    register_optimizer,
    with_clip_and_decay,
)
from psgdsim.core.optimizers.other_names import SGD_ALIASES


@register_optimizer("sgd")
@also_called(keys=SGD_ALIASES)
def sgd(
    learning_rate: LearningRate,
    *,
    weight_decay: NonNegative = 0.0,
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Step against the gradient: w <- w - learning_rate * g.

    Args:
        learning_rate: step size.
        weight_decay: factor of an L2 penalty, which adds `weight_decay * w` to the gradient.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """
    transform = with_clip_and_decay(lambda _: optax.sgd(1.0), clip_norm, weight_decay)
    descent = None if clip_norm else SgdSettings(weight_decay=weight_decay)
    return Optimizer(learning_rate, replace(transform, descent=descent), schedule, is_plain_sgd=True)


@register_optimizer("momentum")
@also_called("sgdm sgd_momentum momentum_sgd heavy_ball", {"beta": "momentum"})
def momentum(
    learning_rate: LearningRate,
    *,
    momentum: Decay = 0.9,
    nesterov: bool = False,
    weight_decay: NonNegative = 0.0,
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Step along a decaying sum of gradients: m <- momentum * m + g; w <- w - learning_rate * m.

    This is PyTorch's SGD with momentum.

    Source: Polyak 1964 (heavy ball); Sutskever et al., ICML 2013, for Nesterov's form.

    Args:
        learning_rate: step size.
        momentum: share of the sum that is kept in each step.
        nesterov: whether to use Nesterov's momentum.
        weight_decay: factor of an L2 penalty, which adds `weight_decay * w` to the gradient.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """
    transform = with_clip_and_decay(
        lambda _: optax.sgd(1.0, momentum=momentum, nesterov=nesterov), clip_norm, weight_decay
    )
    descent = None if clip_norm or not momentum else SgdSettings(momentum, nesterov, weight_decay)
    return Optimizer(learning_rate, replace(transform, descent=descent), schedule)


@register_optimizer("signum")
def signum(
    learning_rate: LearningRate,
    *,
    momentum: Decay = 0.9,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Step by the sign of a decaying sum of gradients: m <- momentum * m + g; w <- w - learning_rate * sign(m).

    With `momentum: 0` this is signSGD. With the codec `sign`, which averages the signs of all workers, the step is a
    majority vote. The sign of 0, a tie, is 0.

    Source: Bernstein et al., ICML 2018, arXiv 1802.04434; majority vote: ICLR 2019, arXiv 1810.05291.

    Args:
        learning_rate: change of each parameter per step.
        momentum: share of the sum that is kept in each step.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """

    def direction(_arrays: Arrays) -> optax.GradientTransformation:
        steps = [optax.trace(momentum)] if momentum else []
        return optax.chain(*steps, optax.scale_by_sign(), optax.scale(-1.0))

    return Optimizer(learning_rate, with_clip_and_decay(direction, None, 0.0), schedule)


@register_optimizer("lion")
def lion(
    *,
    learning_rate: LearningRate = 1e-4,
    b1: Decay = 0.9,
    b2: Decay = 0.99,
    weight_decay: NonNegative = 0.0,
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Step by the sign of a mix of momentum and gradient: Lion.

    `w <- w - learning_rate (sign(b1 m + (1 - b1) g) + weight_decay w)`, then `m <- b2 m + (1 - b2) g`.

    Source: Chen et al., "Symbolic Discovery of Optimization Algorithms", NeurIPS 2023, arXiv 2302.06675.

    Args:
        learning_rate: change of each parameter per step; a third to a tenth of AdamW's.
        b1: share of the momentum in the step.
        b2: decay rate of the momentum.
        weight_decay: share of the parameters that a step at learning rate 1 removes.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """

    def direction(arrays: Arrays) -> optax.GradientTransformation:
        return optax.chain(optax.scale_by_lion(b1, b2), arrays.decay(weight_decay), optax.scale(-1.0))

    return Optimizer(learning_rate, in_float32(with_clip_and_decay(direction, clip_norm)), schedule, is_like_adam=True)
