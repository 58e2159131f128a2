"""Optimizers that scale each coordinate by the magnitude of its past gradients."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Annotated, Any, Literal

from pydantic import Field

from psgdsim.base.arrays import trees
from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import jax, jnp, optax
from psgdsim.base.parts.aliases import RejectedAlias, also_called
from psgdsim.base.parts.settings import Decay, NonNegative, Positive, Share
from psgdsim.base.types import Params
from psgdsim.core.optimizers.arrays import Arrays
from psgdsim.core.optimizers.base import (
    LearningRate,
    LearningRateSchedule,
    Optimizer,
    in_float32,
    register_optimizer,
    with_clip_and_decay,
)
from psgdsim.models.tuning import match_patterns


@register_optimizer("adam")
@also_called(
    keys={
        "momentum": RejectedAlias("Adam's momentum is b1", "b1: $value"),
        "params": RejectedAlias("write its keys directly beside `kind`; note that DeepSpeed's Adam is adamw here"),
    }
)
def adam(
    *,
    learning_rate: LearningRate = 1e-3,
    b1: Decay = 0.9,
    b2: Decay = 0.999,
    eps: Positive = 1e-8,
    weight_decay: NonNegative = 0.0,
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Scale each coordinate of the step by its running gradient magnitude: Adam.

    It equals `torch.optim.Adam`, also with `weight_decay`.

    Source: Kingma and Ba, "Adam: A Method for Stochastic Optimization", ICLR 2015, arXiv 1412.6980.

    Args:
        learning_rate: step size.
        b1: decay rate of the running mean of gradients.
        b2: decay rate of the running mean of squared gradients.
        eps: added to the denominator for numerical stability.
        weight_decay: factor of an L2 penalty, which adds `weight_decay * w` to the gradient; see also `adamw`.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """

    def direction(arrays: Arrays) -> optax.GradientTransformation:
        return optax.chain(arrays.scale_by_adam(b1, b2, eps), optax.scale(-1.0))

    transform = with_clip_and_decay(direction, clip_norm, weight_decay)
    return Optimizer(learning_rate, in_float32(transform), schedule, is_like_adam=True)


@register_optimizer("adamw")
def adamw(
    *,
    learning_rate: LearningRate = 1e-3,
    b1: Decay = 0.9,
    b2: Decay = 0.999,
    eps: Positive = 1e-8,
    weight_decay: NonNegative = 0.01,
    no_decay: Literal["vectors"] | tuple[str, ...] = (),
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Apply weight decay beside the gradient instead of in it: AdamW.

    The learning rate multiplies both. It equals `torch.optim.AdamW`.

    Source: Loshchilov and Hutter, "Decoupled Weight Decay Regularization", ICLR 2019, arXiv 1711.05101.

    Args:
        learning_rate: step size.
        b1: decay rate of the running mean of gradients.
        b2: decay rate of the running mean of squared gradients.
        eps: added to the denominator for numerical stability.
        weight_decay: share of the parameters that a step at learning rate 1 removes.
        no_decay: arrays without weight decay: `vectors` for biases and normalisation scales, as GPT-2 is trained, or
            patterns of names as in `trainable`, such as `bias`.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """

    def direction(arrays: Arrays) -> optax.GradientTransformation:
        mask = partial(_decay_mask, no_decay) if no_decay else None
        return optax.chain(arrays.scale_by_adam(b1, b2, eps), arrays.decay(weight_decay, mask), optax.scale(-1.0))

    transform = in_float32(with_clip_and_decay(direction, clip_norm))
    return Optimizer(learning_rate, transform, schedule, is_structured=bool(no_decay), is_like_adam=True)


def _decay_mask(no_decay: str | Sequence[str], params: Params) -> Any:
    """Return a mask of the arrays that have weight decay."""
    if no_decay == "vectors":
        return jax.tree.map(lambda leaf: leaf.ndim > 1, params)
    names = [name for name, _ in trees.named_leaves(params)]
    try:
        spared = match_patterns("no_decay", no_decay, names)
    except ValueError as error:
        raise ScenarioError(f"optimizer adamw: {error}") from None
    return jax.tree.unflatten(jax.tree.structure(params), [name not in spared for name in names])


@register_optimizer("lamb")
def lamb(
    *,
    learning_rate: LearningRate = 1e-2,
    b1: Decay = 0.9,
    b2: Decay = 0.999,
    eps: Positive = 1e-6,
    weight_decay: NonNegative = 0.0,
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Scale AdamW's step of each array to the norm of that array: LAMB, for large batches.

    Source: You et al., "Large Batch Optimization for Deep Learning", ICLR 2020, arXiv 1904.00962.

    Args:
        learning_rate: length of a step, as a share of the array's norm.
        b1: decay rate of the running mean of gradients.
        b2: decay rate of the running mean of squared gradients.
        eps: added to the denominator for numerical stability.
        weight_decay: factor of the parameters that is added to Adam's step before it is scaled.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """

    def direction(arrays: Arrays) -> optax.GradientTransformation:
        adamw_steps = arrays.scale_by_adam(b1, b2, eps), arrays.decay(weight_decay)
        return optax.chain(*adamw_steps, optax.scale_by_trust_ratio(), optax.scale(-1.0))

    return Optimizer(learning_rate, in_float32(with_clip_and_decay(direction, clip_norm)), schedule, is_structured=True)


@register_optimizer("adafactor")
def adafactor(
    *,
    learning_rate: LearningRate = 1e-2,
    decay_power: Share = 0.8,
    min_side: Annotated[int, Field(ge=2)] = 128,
    weight_decay: NonNegative = 0.0,
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Keep only the row and column means of squared gradients: Adafactor, for little memory.

    An array's step is clipped to a root mean square of 1, and multiplied by the array's root mean square, at least
    0.001.

    Source: Shazeer and Stern, "Adafactor", ICML 2018, arXiv 1804.04235.

    Args:
        learning_rate: step size, as a share of the array's root mean square.
        decay_power: step t keeps 1 - t^-decay_power of the running means.
        min_side: a matrix with a shorter side keeps a mean for each value.
        weight_decay: share of the parameters that a step at learning rate 1 removes.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """

    def direction(arrays: Arrays) -> optax.GradientTransformation:
        # The parts of optax's Adafactor, each of which has a place in the saved state.
        return optax.chain(
            optax.scale_by_factored_rms(decay_rate=decay_power, min_dim_size_to_factor=min_side),
            optax.clip_by_block_rms(1.0),
            optax.scale(1.0),
            optax.scale_by_param_block_rms(),
            *([arrays.decay(weight_decay)] if weight_decay or arrays.sets("weight_decay") else []),
            optax.scale(-1.0),
        )

    return Optimizer(learning_rate, in_float32(with_clip_and_decay(direction, clip_norm)), schedule, is_structured=True)


@register_optimizer("rmsprop", gives_way=True)
@also_called(keys={"rho": "alpha"})
def rmsprop(
    *,
    learning_rate: LearningRate = 1e-2,
    alpha: Decay = 0.99,
    eps: Positive = 1e-8,
    momentum: Decay = 0.0,
    centered: bool = False,
    weight_decay: NonNegative = 0.0,
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Divide the gradient by its running root mean square: RMSprop, as in `torch.optim`.

    `v <- alpha v + (1 - alpha) g^2`, `m <- momentum m + g / (sqrt(v) + eps)` and `w <- w - learning_rate m`.

    Source: Tieleman and Hinton, "Neural Networks for Machine Learning", 2012, lecture 6.5.

    Args:
        learning_rate: step size.
        alpha: decay rate of the running mean of squared gradients.
        eps: added to the denominator for numerical stability.
        momentum: share of m that is kept in each step.
        centered: whether to subtract the squared running mean of gradients from v.
        weight_decay: factor of an L2 penalty, which adds `weight_decay * w` to the gradient.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """

    def direction(_arrays: Arrays) -> optax.GradientTransformation:
        scaled = (optax.scale_by_stddev if centered else optax.scale_by_rms)(alpha, eps, eps_in_sqrt=False)
        return optax.chain(scaled, optax.sgd(1.0, momentum=momentum or None))

    transform = in_float32(with_clip_and_decay(direction, clip_norm, weight_decay))
    return Optimizer(learning_rate, transform, schedule, is_like_adam=True)


@register_optimizer("adagrad", gives_way=True)
def adagrad(
    *,
    learning_rate: LearningRate = 1e-2,
    initial_accumulator_value: NonNegative = 0.0,
    eps: Positive = 1e-10,
    weight_decay: NonNegative = 0.0,
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Divide the gradient by the root of the sum of all its squares so far: Adagrad, as in `torch.optim`.

    `s <- s + g^2` and `w <- w - learning_rate g / (sqrt(s) + eps)`. PyTorch's `lr_decay` is the schedule `inverse_time`
    with a `half_life` of 1 / `lr_decay`.

    Source: Duchi, Hazan and Singer, "Adaptive Subgradient Methods", JMLR 2011.

    Args:
        learning_rate: step size.
        initial_accumulator_value: the first value of s.
        eps: added to the denominator for numerical stability.
        weight_decay: factor of an L2 penalty, which adds `weight_decay * w` to the gradient.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """

    def init(params: Params) -> Any:
        return jax.tree.map(lambda leaf: jnp.full_like(leaf, initial_accumulator_value), params)

    # optax's Adagrad adds eps under the root.
    def update(gradient: Params, sums: Any, _params: Params = None) -> tuple[Any, Any]:
        sums = jax.tree.map(lambda s, g: s + g * g, sums, gradient)
        return jax.tree.map(lambda s, g: -g / (jnp.sqrt(s) + eps), sums, gradient), sums

    transform = with_clip_and_decay(lambda _: optax.GradientTransformation(init, update), clip_norm, weight_decay)
    return Optimizer(learning_rate, in_float32(transform), schedule)


@register_optimizer("adadelta", gives_way=True)
def adadelta(
    *,
    learning_rate: LearningRate = 1.0,
    rho: Decay = 0.9,
    eps: Positive = 1e-6,
    weight_decay: NonNegative = 0.0,
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Scale the gradient by the running magnitude of steps over that of gradients: Adadelta, as in `torch.optim`.

    `v <- rho v + (1 - rho) g^2`, `d = g sqrt(u + eps) / sqrt(v + eps)`, `u <- rho u + (1 - rho) d^2` and
    `w <- w - learning_rate d`.

    Source: Zeiler, "ADADELTA: An Adaptive Learning Rate Method", arXiv 1212.5701.

    Args:
        learning_rate: factor of the step.
        rho: decay rate of both running means.
        eps: added under both roots; it sets the length of the first steps.
        weight_decay: factor of an L2 penalty, which adds `weight_decay * w` to the gradient.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """
    transform = with_clip_and_decay(
        lambda _: optax.chain(optax.scale_by_adadelta(rho, eps), optax.scale(-1.0)), clip_norm, weight_decay
    )
    return Optimizer(learning_rate, in_float32(transform), schedule)
