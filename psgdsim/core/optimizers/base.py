"""The interfaces of optimizers and of learning-rate schedules.

An optimizer turns a gradient into a direction. Only the task applies the learning rate: `params + learning_rate *
factor(step) * direction`. `transform()` is therefore optax's optimizer at learning rate 1, sign included, and jobs that
differ only in the learning rate share the transformation.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Annotated, Any

from pydantic import Field

from psgdsim.base.arrays.layout import Layout
from psgdsim.base.lazy import jax, optax
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.base.types import Params, PyTree, SgdSettings
from psgdsim.core.optimizers.arrays import Arrays, Group, PerArray
from psgdsim.core.optimizers.other_names import OPTIMIZER_ALIASES, SCHEDULE_ALIASES

LearningRate = Annotated[float, Field(gt=0)]


@dataclass(frozen=True)
class LearningRateSchedule:
    """A learning-rate schedule.

    Args:
        factor: a jittable function from the step (1-based, a scalar array or number) to the factor on the learning
            rate.
        per_array: a jittable `(step, direction) -> direction` that scales each array further, if the arrays' learning
            rates follow different curves.
        check_length: `(steps of a run)`, raises `ValueError` if the schedule has no rate for one of them.
    """

    factor: Callable[[jax.Array | int], jax.Array | float]
    per_array: Callable[[jax.Array | int, PyTree], PyTree] | None = None
    check_length: Callable[[float], None] | None = field(default=None, kw_only=True)


@dataclass(frozen=True)
class Optimizer:
    """An optax transformation with a learning rate and schedule.

    Args:
        learning_rate: the learning rate, before the schedule's factor.
        transform: creates the optax transformation for learning rate 1; the updates are multiplied by the learning rate
            and added to the parameters. Only a `PerArray` can follow the weight decay of `groups`.
        schedule: the learning-rate schedule, or None for a constant learning rate.
        is_structured: whether the optimizer uses the shapes or norms of arrays, and so needs whole arrays.
        to_average: `(opt_state) -> direction` from the parameters to the average of iterates that is evaluated instead
            of the parameters, at learning rate 1; None without averaging.
        groups: set by psgdsim, from the key that every optimizer has.
        is_plain_sgd: whether the optimizer steps against the gradient and keeps no moments, as `Needs.sgd` requires.
        is_like_adam: whether the learning rate also suits Adam; `plan` then keeps that learning rate for methods that
            step by signs.
        clip_norm: set by psgdsim if a model's own optimizer makes the steps; else `transform` clips.
    """

    learning_rate: float
    transform: Callable[[], optax.GradientTransformation]
    schedule: LearningRateSchedule | None = None
    is_structured: bool = False
    to_average: Callable[[Any], Any] | None = None
    groups: tuple[Group, ...] = ()
    is_plain_sgd: bool = False
    is_like_adam: bool = False
    clip_norm: float | None = None

    @property
    def descent(self) -> SgdSettings | None:
        """The settings if the optimizer is SGD alone, so that PyTorch can make the steps."""
        return None if self.groups else getattr(self.transform, "descent", None)

    def for_layout(self, layout: Layout) -> optax.GradientTransformation:
        """Return the transformation for a model's arrays, with the settings of `groups`."""
        arrays = Arrays(layout, self.groups)
        inner = self.transform.make(arrays) if isinstance(self.transform, PerArray) else self.transform()
        if not self.groups:
            return inner

        def init(params: Params) -> Any:
            arrays.check(params)
            return inner.init(params)

        def update(gradient: Params, state: Any, params: Params = None) -> tuple[Any, Any]:
            directions, state = inner.update(gradient, state, params)
            return arrays.at_rates(directions, self.learning_rate), state

        return optax.GradientTransformation(init, update)


def with_param_groups(optimizer: Optimizer, groups: tuple[Group, ...] = ()) -> Optimizer:
    """Apply the key that every optimizer has.

    Args:
        optimizer: the product of a factory.
        groups: arrays with their own learning rate or weight decay, such as `[{params: vectors, weight_decay: 0},
            {params: [head], learning_rate: 0.01}]`. An array takes each setting from its first group that has it.
    """
    if not groups:
        return optimizer
    arrays, rate, to_average = Arrays(groups=groups), optimizer.learning_rate, optimizer.to_average
    if empty := [group for group in groups if group.learning_rate is None and group.weight_decay is None]:
        raise ValueError(f"groups: expected a learning_rate or a weight_decay for {list(empty[0].params)}; got neither")
    if arrays.sets("weight_decay") and not isinstance(optimizer.transform, PerArray):
        raise ValueError("groups: expected no weight_decay, because this optimizer's transform is not a PerArray")
    at_rates = to_average and (lambda opt_state: arrays.at_rates(to_average(opt_state), rate))
    return replace(optimizer, groups=tuple(groups), is_structured=True, to_average=at_rates)


optimizers = PartRegistry("optimizer", product=Optimizer, finish=with_param_groups, names=OPTIMIZER_ALIASES)
register_optimizer = optimizers.register

schedules = PartRegistry("schedule", product=LearningRateSchedule, names=SCHEDULE_ALIASES)
register_schedule = schedules.register


def with_clip_and_decay(
    direction: Callable[[Arrays], Any], clip_norm: float | None, weight_decay: float | None = None
) -> PerArray:
    """Return a transformation that clips the gradient, adds the L2 term, and applies `direction` at rate 1.

    `weight_decay` is None if the direction has the weight decay.
    """

    def make(arrays: Arrays) -> optax.GradientTransformation:
        parts = []
        if clip_norm is not None:
            parts.append(optax.clip_by_global_norm(clip_norm))
        if weight_decay is not None and (weight_decay or arrays.sets("weight_decay")):
            parts.append(arrays.decay(weight_decay))
        return optax.chain(*parts, direction(arrays))

    return PerArray(make)


def in_float32(transform: PerArray) -> PerArray:
    """Return the same transformation with float32 state, whatever the parameters' dtype.

    In bfloat16, 0.999 v rounds to v, so a slow moving average would never decay.
    """

    def widened(tree: PyTree) -> Any:
        return jax.tree.map(lambda leaf: leaf.astype(jax.numpy.promote_types(leaf.dtype, "float32")), tree)

    def make(arrays: Arrays) -> optax.GradientTransformation:
        inner = transform.make(arrays)
        return optax.GradientTransformation(
            lambda params: inner.init(widened(params)),
            lambda gradient, state, params=None: inner.update(widened(gradient), state, widened(params)),
        )

    return PerArray(make)
