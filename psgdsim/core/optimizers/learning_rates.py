"""Learning-rate schedules."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Annotated

from pydantic import Field

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Count, Positive
from psgdsim.core.optimizers.base import (
    LearningRateSchedule,
    register_schedule,
)


@register_schedule("constant")
@also_called("none")
def constant() -> LearningRateSchedule:
    """Keep the learning rate constant."""
    return LearningRateSchedule(lambda _step: 1.0)


@register_schedule("step_decay")
@also_called("step")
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
@also_called("cosine_decay cosine_annealing warmup_cosine")
def cosine(
    total_steps: Count | None = None,
    warmup_steps: Annotated[int, Field(ge=0)] = 0,
    final_factor: Annotated[float, Field(ge=0, le=1)] = 0.0,
    *,
    warmup_from_zero: bool = False,
) -> LearningRateSchedule:
    """Reduce the learning rate along half a cosine, after a linear warm-up; constant afterwards.

    The factor is 1 in the first step after the warm-up and `final_factor` in the first step after `total_steps`, so
    with a final factor of 0 all `total_steps` steps still change the model.

    Source: Loshchilov and Hutter, "SGDR", ICLR 2017, arXiv 1608.03983 (without restarts).

    Args:
        total_steps: length of the schedule, warm-up included; null for the number of steps of the run.
        warmup_steps: length of the warm-up; its step s has the factor s / warmup_steps.
        final_factor: factor after the schedule has ended.
        warmup_from_zero: whether step s of the warm-up has the factor (s - 1) / warmup_steps instead, as in
            transformers' `get_cosine_schedule_with_warmup`.
    """

    def falling(progress: jax.Array) -> jax.Array:
        return final_factor + (1.0 - final_factor) * 0.5 * (1.0 + jnp.cos(jnp.pi * progress))

    return _after_warmup(falling, total_steps, warmup_steps, is_from_zero=warmup_from_zero)


@register_schedule("linear_decay", gives_way=True)
@also_called("linear")
def linear_decay(
    total_steps: Count | None = None,
    warmup_steps: Annotated[int, Field(ge=0)] = 0,
    final_factor: Annotated[float, Field(ge=0, le=1)] = 0.0,
    *,
    warmup_from_zero: bool = False,
) -> LearningRateSchedule:
    """Reduce the learning rate along a straight line, after a linear warm-up; constant afterwards.

    The schedule begins and ends as `cosine` does. Without a warm-up, this is PyTorch's `LinearLR` with a `start_factor`
    of 1.

    Args:
        total_steps: length of the schedule, warm-up included; null for the number of steps of the run.
        warmup_steps: length of the warm-up; its step s has the factor s / warmup_steps.
        final_factor: factor after the schedule has ended.
        warmup_from_zero: whether step s of the warm-up has the factor (s - 1) / warmup_steps instead, as in
            transformers' `get_linear_schedule_with_warmup`.
    """

    def falling(progress: jax.Array) -> jax.Array:
        return 1.0 - (1.0 - final_factor) * progress

    return _after_warmup(falling, total_steps, warmup_steps, is_from_zero=warmup_from_zero)


def _after_warmup(
    falling: Callable[[jax.Array], jax.Array], total_steps: int | None, warmup_steps: int, *, is_from_zero: bool
) -> LearningRateSchedule:
    """Return a linear warm-up, followed by a function of the progress from 0 to 1."""
    if total_steps is not None and warmup_steps >= total_steps:
        raise ValueError(f"warmup_steps: expected fewer than total_steps ({total_steps}); got {warmup_steps}")
    num_falling = math.inf if total_steps is None else total_steps - warmup_steps  # a run builds it with its length
    lag = int(is_from_zero and warmup_steps > 0)

    def value(step: jax.Array | int) -> jax.Array:
        progress = jnp.clip((jnp.asarray(step) - 1 - warmup_steps) / num_falling, 0.0, 1.0)
        return jnp.minimum(falling(progress), (jnp.asarray(step) - lag) / max(warmup_steps, 1))

    return LearningRateSchedule(value)


@register_schedule("warmup")
@also_called("linear_warmup", {"warmup_steps num_warmup_steps": "steps"})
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
