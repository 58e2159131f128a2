"""Optimizers (from optax) and learning-rate schedules.

An optimizer turns a gradient into a direction. Only the task applies the learning rate: `params + learning_rate *
factor(step) * direction`. `transform()` is therefore optax's optimizer at learning rate 1, sign included, and jobs that
differ only in their learning rate share it.
"""

from __future__ import annotations

import fnmatch
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any, Final, Literal, NamedTuple

from pydantic import Field

from psgdsim.base import trees
from psgdsim.base.errors import ScenarioError, nearest
from psgdsim.base.lazy import jax, jnp, optax
from psgdsim.base.registry import Family
from psgdsim.base.settings import Count, Decay, NonNegative, Positive, Share
from psgdsim.base.types import Params, PyTree
from psgdsim.models.tuning import matching

LearningRate = Annotated[float, Field(gt=0)]

NEWTON_SCHULZ: Final = (3.4445, -4.7750, 2.0315)
"""An iteration of Muon turns each singular value s into a s + b s^3 + c s^5."""

EMBEDDINGS: Final = ("tokens", "positions", "*[Ee]mbed*")


@dataclass(frozen=True)
class LearningRateSchedule:
    """A learning-rate schedule.

    Args:
        factor: a jittable function from the step (1-based, a scalar array or number) to the factor on the learning
            rate.
    """

    factor: Callable[[jax.Array | int], jax.Array | float]


@dataclass(frozen=True)
class Optimizer:
    """An optax transformation with its learning rate and schedule.

    Args:
        learning_rate: the learning rate, before the schedule's factor.
        transform: creates the optax transformation for learning rate 1; its updates are multiplied by the learning rate
            and added to the parameters.
        schedule: the learning-rate schedule, or None for a constant learning rate.
        is_structured: whether it uses the shapes or norms of arrays, and so needs them whole.
        to_average: `(opt_state) -> direction` from the parameters to the average of iterates that is evaluated instead
            of them, at learning rate 1; None if there is none.
    """

    learning_rate: float
    transform: Callable[[], optax.GradientTransformation]
    schedule: LearningRateSchedule | None = None
    is_structured: bool = False
    to_average: Callable[[Any], Any] | None = None


optimizers = Family("optimizer", product=Optimizer)
register_optimizer = optimizers.register

schedules = Family("schedule", product=LearningRateSchedule)
register_schedule = schedules.register


def _transform(
    direction: Callable[[], Any], clip_norm: float | None, weight_decay: float | None = None
) -> Callable[[], optax.GradientTransformation]:
    """Return a factory for the chain: clip the gradient, add weight decay, take the direction at learning rate 1."""

    def transform() -> optax.GradientTransformation:
        parts = []
        if clip_norm is not None:
            parts.append(optax.clip_by_global_norm(clip_norm))
        if weight_decay:
            parts.append(optax.add_decayed_weights(weight_decay))
        return optax.chain(*parts, direction())

    return transform


def in_float32(transform: Callable[[], optax.GradientTransformation]) -> Callable[[], optax.GradientTransformation]:
    """Return a factory for the same transformation with float32 state, whatever the parameters' dtype.

    In bfloat16, 0.999 v rounds to v, so a slow moving average would never decay.
    """

    def widened(tree: PyTree) -> Any:
        return jax.tree.map(lambda leaf: leaf.astype(jax.numpy.promote_types(leaf.dtype, "float32")), tree)

    def make() -> optax.GradientTransformation:
        inner = transform()
        return optax.GradientTransformation(
            lambda params: inner.init(widened(params)),
            lambda gradient, state, params=None: inner.update(widened(gradient), state, widened(params)),
        )

    return make


@register_optimizer("sgd")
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
    transform = _transform(lambda: optax.sgd(1.0), clip_norm, weight_decay)
    return Optimizer(learning_rate, transform, schedule)


@register_optimizer("momentum")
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

    Source: Polyak 1964 (heavy ball); Sutskever et al., ICML 2013, for Nesterov's form.

    Args:
        learning_rate: step size.
        momentum: share of the sum that is kept in each step.
        nesterov: whether to use Nesterov's momentum.
        weight_decay: factor of an L2 penalty, which adds `weight_decay * w` to the gradient.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """
    transform = _transform(lambda: optax.sgd(1.0, momentum=momentum, nesterov=nesterov), clip_norm, weight_decay)
    return Optimizer(learning_rate, transform, schedule)


@register_optimizer("adam")
def adam(
    *,
    learning_rate: LearningRate = 1e-3,
    b1: Decay = 0.9,
    b2: Decay = 0.999,
    eps: Positive = 1e-8,
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Scale each coordinate of the step by its running gradient magnitude: Adam.

    Source: Kingma and Ba, "Adam: A Method for Stochastic Optimization", ICLR 2015, arXiv 1412.6980.

    Args:
        learning_rate: step size.
        b1: decay rate of the running mean of gradients.
        b2: decay rate of the running mean of squared gradients.
        eps: added to the denominator for numerical stability.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """
    transform = _transform(lambda: optax.adam(1.0, b1=b1, b2=b2, eps=eps), clip_norm)
    return Optimizer(learning_rate, in_float32(transform), schedule)


@register_optimizer("adamw")
def adamw(
    *,
    learning_rate: LearningRate = 1e-3,
    b1: Decay = 0.9,
    b2: Decay = 0.999,
    eps: Positive = 1e-8,
    weight_decay: NonNegative = 1e-4,
    no_decay: Literal["vectors"] | tuple[str, ...] = (),
    clip_norm: Positive | None = None,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Apply weight decay beside the gradient instead of in it: AdamW.

    The learning rate multiplies both.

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

    def direction() -> optax.GradientTransformation:
        mask = partial(_decayed, no_decay) if no_decay else None
        return optax.adamw(1.0, b1=b1, b2=b2, eps=eps, weight_decay=weight_decay, mask=mask)

    return Optimizer(
        learning_rate, in_float32(_transform(direction, clip_norm)), schedule, is_structured=bool(no_decay)
    )


def _decayed(no_decay: str | Sequence[str], params: Params) -> Any:
    """Return for each array whether it has weight decay."""
    if no_decay == "vectors":
        return jax.tree.map(lambda leaf: leaf.ndim > 1, params)
    names = [name for name, _ in trees.named_leaves(params)]
    try:
        spared = matching("no_decay", no_decay, names)
    except ValueError as error:
        raise ScenarioError(f"optimizer adamw: {error}") from None
    return jax.tree.unflatten(jax.tree.structure(params), [name not in spared for name in names])


@register_optimizer("signum")
def signum(
    learning_rate: LearningRate,
    *,
    momentum: Decay = 0.9,
    schedule: LearningRateSchedule | None = None,
) -> Optimizer:
    """Step by the sign of a decaying sum of gradients: m <- momentum * m + g; w <- w - learning_rate * sign(m).

    With `momentum: 0` this is signSGD. With the codec `sign`, which averages the signs of all workers, it is a majority
    vote. The sign of 0, a tie, is 0.

    Source: Bernstein et al., ICML 2018, arXiv 1802.04434; majority vote: ICLR 2019, arXiv 1810.05291.

    Args:
        learning_rate: change of each parameter per step.
        momentum: share of the sum that is kept in each step.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """

    def direction() -> optax.GradientTransformation:
        steps = [optax.trace(momentum)] if momentum else []
        return optax.chain(*steps, optax.scale_by_sign(), optax.scale(-1.0))

    return Optimizer(learning_rate, _transform(direction, None), schedule)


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
    transform = _transform(lambda: optax.lion(1.0, b1=b1, b2=b2, weight_decay=weight_decay), clip_norm)
    return Optimizer(learning_rate, in_float32(transform), schedule)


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
    transform = _transform(lambda: optax.lamb(1.0, b1=b1, b2=b2, eps=eps, weight_decay=weight_decay), clip_norm)
    return Optimizer(learning_rate, in_float32(transform), schedule, is_structured=True)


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

    An array's step is clipped to a root mean square of 1, and multiplied by that of the array, at least 0.001.

    Source: Shazeer and Stern, "Adafactor", ICML 2018, arXiv 1804.04235.

    Args:
        learning_rate: step size, as a share of the array's root mean square.
        decay_power: step t keeps 1 - t^-decay_power of the running means.
        min_side: a matrix with a shorter side keeps a mean for each value.
        weight_decay: share of the parameters that a step at learning rate 1 removes.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """

    def direction() -> optax.GradientTransformation:
        return optax.adafactor(1.0, min_side, decay_power, weight_decay_rate=weight_decay or None)

    return Optimizer(learning_rate, in_float32(_transform(direction, clip_norm)), schedule, is_structured=True)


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
    sqrt(max(1, outputs / inputs)). The last axis of an array counts as its outputs, all others as its inputs. Vectors
    and embeddings are trained by AdamW with b1 = 0.9, b2 = 0.95 and eps = 1e-10.

    Source: Jordan et al., "Muon: An optimizer for hidden layers in neural networks", 2024.

    Note:
        The authors iterate in bfloat16, psgdsim in float32. They also leave the first and the last layer to AdamW: name
        them in `adam_for`.

    Args:
        learning_rate: step size of matrices.
        momentum: share of the sum of gradients that is kept in each step.
        nesterov: whether to use Nesterov's momentum.
        iterations: number of Newton-Schulz iterations.
        adam_learning_rate: step size of all other arrays; the schedule changes both.
        adam_for: patterns of the names of matrices that AdamW trains, such as `layers.0.*`; null for `tokens`,
            `positions` and all with `embed` in their name.
        weight_decay: share of the parameters that a step at learning rate 1 removes.
        clip_norm: gradients with a larger norm are scaled down to it; null for no limit.
        schedule: how the learning rate changes over the steps; null for a constant rate.
    """

    # optax's Muon applies bias correction to the momentum, unlike the authors' version, and varies between releases.
    def direction() -> optax.GradientTransformation:
        matrices = optax.chain(
            optax.trace(momentum, nesterov),
            optax.stateless_with_tree_map(lambda update, _: _orthogonalised(update, iterations)),
            optax.add_decayed_weights(weight_decay),
            optax.scale(-1.0),
        )
        others = optax.adamw(adam_learning_rate / learning_rate, b2=0.95, eps=1e-10, weight_decay=weight_decay)
        return optax.partition({"muon": matrices, "adam": others}, lambda params: _muon_or_adam(params, adam_for))

    return Optimizer(learning_rate, in_float32(_transform(direction, clip_norm)), schedule, is_structured=True)


def _orthogonalised(update: jax.Array, iterations: int) -> Any:
    matrix = update.reshape(-1, update.shape[-1]).astype(jnp.float32)
    inputs, outputs = matrix.shape
    wide = matrix.T if inputs > outputs else matrix
    wide /= jnp.linalg.norm(wide) + 1e-7
    a, b, c = NEWTON_SCHULZ
    for _ in range(iterations):
        gram = wide @ wide.T
        wide = a * wide + (b * gram + c * gram @ gram) @ wide
    matrix = wide.T if inputs > outputs else wide * math.sqrt(outputs / inputs)
    return matrix.reshape(update.shape).astype(update.dtype)


def _muon_or_adam(params: Params, adam_for: tuple[str, ...] | None) -> Any:
    """Label each array with the optimizer that trains it."""
    leaves = [(name.replace("/", "."), leaf) for name, leaf in trees.named_leaves(params)]
    names = [name for name, _ in leaves]
    for pattern in adam_for or ():
        if not fnmatch.filter(names, pattern):
            raise ScenarioError(f"optimizer muon: adam_for: no array matches {pattern!r}; {nearest(pattern, names)}")
    named = {name for each in (EMBEDDINGS if adam_for is None else adam_for) for name in fnmatch.filter(names, each)}
    labels = ["adam" if name in named or sum(side > 1 for side in leaf.shape) < 2 else "muon" for name, leaf in leaves]
    return jax.tree.unflatten(jax.tree.structure(params), labels)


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

    def direction() -> optax.GradientTransformation:
        scaled = [optax.scale_by_rms(b2, eps, eps_in_sqrt=False, bias_correction=True)] if base == "adamw" else []
        return optax.chain(*scaled, optax.add_decayed_weights(weight_decay), _averaging(b1, max(1, warmup_steps)))

    def to_average(opt_state: Any) -> Any:
        averaging: _Averaging = opt_state[-1][-1]
        return jax.tree.map(lambda lead: (b1 - 1) * lead, averaging.lead)

    return Optimizer(learning_rate, in_float32(_transform(direction, clip_norm)), to_average=to_average)


class _Averaging(NamedTuple):
    """The step count, the sum of the steps' weights, and z - x at learning rate 1."""

    step: Any
    weight: Any
    lead: Any


def _averaging(b1: float, warmup_steps: int) -> optax.GradientTransformation:
    """Return the transformation from gradients to steps of y; optax's stores z, so it needs the learning rate."""

    def init(params: Params) -> _Averaging:
        return _Averaging(jnp.int32(0), jnp.float32(0), jax.tree.map(lambda p: jnp.zeros(p.shape, "float32"), params))

    def update(gradient: Params, state: _Averaging, _params: Params) -> tuple[Any, _Averaging]:
        factor = jnp.minimum((state.step + 1) / warmup_steps, 1.0)
        weight = state.weight + factor**2
        share = factor**2 / weight
        ahead = jax.tree.map(lambda lead, g: lead - factor * g, state.lead, gradient)
        moves = jax.tree.map(lambda lead, g: b1 * share * lead - (1 - b1) * factor * g, ahead, gradient)
        return moves, _Averaging(state.step + 1, weight, jax.tree.map(lambda lead: (1 - share) * lead, ahead))

    return optax.GradientTransformation(init, update)


@register_schedule("constant")
def constant() -> LearningRateSchedule:
    """Keep the learning rate constant."""
    return LearningRateSchedule(lambda _step: 1.0)


@register_schedule("step_decay")
def step_decay(every_steps: Count, factor: Positive = 0.1) -> LearningRateSchedule:
    """Multiply the learning rate by a factor every few steps.

    Args:
        every_steps: steps between two changes.
        factor: factor of each change.
    """

    def value(step: jax.Array | int) -> jax.Array:
        return jnp.asarray(factor, jnp.float32) ** ((jnp.asarray(step) - 1) // every_steps)

    return LearningRateSchedule(value)


@register_schedule("cosine")
def cosine(
    total_steps: Count,
    warmup_steps: Annotated[int, Field(ge=0)] = 0,
    final_factor: Annotated[float, Field(ge=0, le=1)] = 0.0,
) -> LearningRateSchedule:
    """Reduce the learning rate along half a cosine, after a linear warm-up; constant afterwards.

    The factor is 1 in the first step after the warm-up and `final_factor` in the first step after `total_steps`, so
    with a final factor of 0 all `total_steps` steps still change the model.

    Source: Loshchilov and Hutter, "SGDR", ICLR 2017, arXiv 1608.03983 (without restarts).

    Args:
        total_steps: length of the schedule, warm-up included; usually the number of steps of the run.
        warmup_steps: length of the warm-up; its step s has the factor s / warmup_steps.
        final_factor: factor after the schedule has ended.
    """
    if warmup_steps >= total_steps:
        raise ValueError(f"warmup_steps: expected fewer than total_steps ({total_steps}); got {warmup_steps}")

    def value(step: jax.Array | int) -> jax.Array:
        progress = jnp.clip((jnp.asarray(step) - 1 - warmup_steps) / (total_steps - warmup_steps), 0.0, 1.0)
        falling = final_factor + (1.0 - final_factor) * 0.5 * (1.0 + jnp.cos(jnp.pi * progress))
        return jnp.minimum(falling, jnp.asarray(step) / max(warmup_steps, 1))

    return LearningRateSchedule(value)


@register_schedule("warmup")
def warmup(steps: Count) -> LearningRateSchedule:
    """Increase the learning rate linearly over the first steps (Goyal et al. 2017, arXiv 1706.02677, section 2.2).

    Args:
        steps: length of the warm-up; its step s has the factor s / steps.
    """

    def value(step: jax.Array | int) -> jax.Array:
        return jnp.minimum(jnp.asarray(step) / steps, 1.0)

    return LearningRateSchedule(value)


@register_schedule("inverse_time")
def inverse_time(half_life: Count, power: Positive = 1.0) -> LearningRateSchedule:
    """Multiply the learning rate by (1 + (step - 1) / half_life) ** -power (Robbins and Monro 1951 at power 1).

    Args:
        half_life: number of steps after which the rate has halved, at power 1.
        power: the exponent.
    """

    def value(step: jax.Array | int) -> jax.Array:
        return (1.0 + (jnp.asarray(step) - 1) / half_life) ** -power

    return LearningRateSchedule(value)
