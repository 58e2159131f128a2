"""PyTorch's optimizers and schedulers, translated into psgdsim's."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import jax, jnp, np, optax
from psgdsim.base.types import Array, PyTree
from psgdsim.core.optimizers.adaptive import adadelta, adagrad, adam, adamw, rmsprop
from psgdsim.core.optimizers.arrays import Arrays, PerArray
from psgdsim.core.optimizers.base import LearningRateSchedule, Optimizer, with_clip_and_decay
from psgdsim.core.optimizers.plain import momentum, sgd

ParamGroup = Mapping[str, Any]

UNSUPPORTED_OPTIONS: Final = ("amsgrad", "dampening", "differentiable", "maximize")
"""Options that must be off."""

MAX_CHECKED_STEPS: Final = 10_000
"""A scheduler that declares no end is tried for at most this many steps before a run."""

FROZEN_GROUP: Final = -1
"""The group of parameters that the optimizer does not hold."""


def translate_optimizer(
    optimizer: Any, scheduler: Any, names: Mapping[int, str], clip_norm: float | None = None
) -> Optimizer:
    """Return the psgdsim optimizer that makes the same steps as a PyTorch optimizer.

    Args:
        optimizer: a `torch.optim.Optimizer` that has made no step.
        scheduler: the `LRScheduler`, which steps after each step of the optimizer, or None. The result keeps and
            advances the scheduler as far as a run gets; the caller must not use either object again.
        names: the key of each of the model's parameters, by `id`. Parameters that the optimizer lacks do not change.
        clip_norm: gradients with a larger norm are first scaled down to this norm.

    Raises:
        ValueError: the class, an option or the scheduler has no exact translation.
    """
    result = _translate_unclipped(optimizer, scheduler, names)
    if clip_norm is None:
        return result
    assert isinstance(result.transform, PerArray)
    return replace(result, transform=with_clip_and_decay(result.transform.make, clip_norm))


def _translate_unclipped(optimizer: Any, scheduler: Any, names: Mapping[int, str]) -> Optimizer:
    groups = optimizer.param_groups
    rules = [_translate_group(optimizer, group) for group in groups]
    group_of = _group_indices(groups, names)
    rates = [float(group.get("initial_lr", group["lr"]) if scheduler else group["lr"]) for group in groups]
    rate = max(rates) or 1.0
    schedule = (
        None if scheduler is None else _schedule_from_table(_LearningRateTable(optimizer, scheduler), rate, group_of)
    )
    if len(groups) == 1 and FROZEN_GROUP not in group_of.values() and (scheduler or rates[0]):
        return replace(rules[0], learning_rate=rate, schedule=schedule)
    shares = [1.0 if scheduler else lr / rate for lr in rates]
    transform = PerArray(partial(_per_group_transform, rules, shares, group_of))
    is_plain, is_like_adam = all(rule.is_plain_sgd for rule in rules), rules[0].is_like_adam
    return Optimizer(rate, transform, schedule, is_structured=True, is_plain_sgd=is_plain, is_like_adam=is_like_adam)


def _convert_sgd(group: ParamGroup) -> Optimizer:
    if not group["momentum"]:
        return sgd(1.0, **_float_options(group, "weight_decay"))
    return momentum(1.0, nesterov=group["nesterov"], **_float_options(group, "momentum", "weight_decay"))


def _convert_adam(group: ParamGroup, *, is_decoupled: bool = False) -> Optimizer:
    factory: Callable[..., Optimizer] = adamw if is_decoupled or group.get("decoupled_weight_decay") else adam
    b1, b2 = map(float, group["betas"])
    return factory(b1=b1, b2=b2, **_float_options(group, "eps", "weight_decay"))


def _convert_rmsprop(group: ParamGroup) -> Optimizer:
    return rmsprop(centered=group["centered"], **_float_options(group, "alpha", "eps", "momentum", "weight_decay"))


def _convert_adagrad(group: ParamGroup) -> Optimizer:
    plain = adagrad(**_float_options(group, "initial_accumulator_value", "eps", "weight_decay"))
    decay = group["lr_decay"]

    def decaying(arrays: Arrays) -> optax.GradientTransformation:
        return optax.chain(plain.for_layout(arrays.layout), optax.scale_by_schedule(lambda n: 1 / (1 + n * decay)))

    return replace(plain, transform=PerArray(decaying)) if decay else plain


def _convert_adadelta(group: ParamGroup) -> Optimizer:
    return adadelta(**_float_options(group, "rho", "eps", "weight_decay"))


TRANSLATORS: Final[dict[str, Callable[[ParamGroup], Optimizer]]] = {
    "SGD": _convert_sgd,
    "Adam": _convert_adam,
    "AdamW": partial(_convert_adam, is_decoupled=True),
    "RMSprop": _convert_rmsprop,
    "Adagrad": _convert_adagrad,
    "Adadelta": _convert_adadelta,
}
"""The translatable classes of `torch.optim`. PyTorch's Adafactor and Muon step differently from psgdsim's."""


def _float_options(group: ParamGroup, *keys: str) -> dict[str, Any]:
    return {key: float(group[key]) for key in keys}


def _translate_group(optimizer: Any, group: ParamGroup) -> Optimizer:
    """Return the optimizer of one group, whose learning rate is yet to be set."""
    import torch

    kind = type(optimizer)
    name = kind.__name__
    if name not in TRANSLATORS or kind is not getattr(torch.optim, name):
        known = ", ".join(TRANSLATORS)
        raise ValueError(f"expected one of torch.optim's {known}, and no subclass; got {kind.__module__}.{name}")
    for option in UNSUPPORTED_OPTIONS:
        if group.get(option):
            raise ValueError(f"{name}: expected no {option}, which has no translation; got {option}={group[option]}")
    if optimizer._optimizer_step_pre_hooks or optimizer._optimizer_step_post_hooks:  # noqa: SLF001
        raise ValueError(f"{name}: expected no hooks, which have no translation; got a hook on its step")
    if any(state and float(state.get("step", 1)) for state in optimizer.state.values()):
        raise ValueError(f"{name}: expected a new optimizer; got one with the state of earlier steps")
    if name == "Adagrad":
        # PyTorch fills the sums of all groups from the constructor's argument.
        group = {**group, "initial_accumulator_value": optimizer.defaults["initial_accumulator_value"]}
    return TRANSLATORS[name](group)


def _group_indices(groups: Sequence[ParamGroup], names: Mapping[int, str]) -> dict[str, int]:
    """Return the index of each parameter's group, by parameter key."""
    group_of = dict.fromkeys(names.values(), FROZEN_GROUP)
    for index, group in enumerate(groups):
        for parameter in group["params"]:
            if id(parameter) in names:
                group_of[names[id(parameter)]] = index
            elif parameter.requires_grad:
                raise ValueError(
                    f"param_groups[{index}]: expected parameters of the module that the function is given; "
                    f"got another tensor, of shape {list(parameter.shape)}"
                )
    return group_of


def _label_groups(group_of: Mapping[str, int], tree: PyTree) -> Any:
    """Label each array with its group. Arrays of another model, as with `timed_as`, belong to the first."""
    return trees.map_named(lambda name, _leaf: group_of.get(name, 0), tree)


def _per_group_transform(
    rules: Sequence[Optimizer], shares: Sequence[float], group_of: Mapping[str, int], arrays: Arrays
) -> optax.GradientTransformation:
    parts = {str(FROZEN_GROUP): optax.set_to_zero()}
    for index, (rule, share) in enumerate(zip(rules, shares, strict=True)):
        assert isinstance(rule.transform, PerArray)
        parts[str(index)] = optax.chain(rule.transform.make(arrays), optax.scale(share))
    return optax.partition(parts, lambda tree: jax.tree.map(str, _label_groups(group_of, tree)))


class _LearningRateTable:
    """The learning rates that a scheduler gives to each group, tabulated on demand.

    No length is known in advance: a run may end by time, be extended, or count a worker's local steps.
    """

    def __init__(self, optimizer: Any, scheduler: Any) -> None:
        _check_scheduler(scheduler, optimizer)
        self._groups, self._scheduler = optimizer.param_groups, scheduler
        self._options = self._read_options()
        self._table = [self._read_rates()]
        self.num_groups = len(self._groups)
        optimizer._opt_called = True  # noqa: SLF001 - or the scheduler warns that it steps before the optimizer
        self._step_scheduler()  # refuses most schedulers that set other options, before a run starts

    def __call__(self, steps: Array) -> np.ndarray:
        """Return the rates of steps, which count from 1, with the groups along a new last axis."""
        steps = np.asarray(steps)
        self.extend_to(steps.max())
        rows = [self._table[step - 1] for step in steps.clip(1).ravel()]
        return np.array(rows, np.float32).reshape(*steps.shape, self.num_groups)

    def check_length(self, num_steps: float) -> None:
        """Raise `ValueError` if the scheduler ends too early; for a run without a limit, if it says that it ends."""
        declared = getattr(self._scheduler, "total_steps", 0)
        self.extend_to(min(num_steps, max(MAX_CHECKED_STEPS if num_steps < math.inf else 0, declared + 2)))

    def extend_to(self, num_steps: float) -> None:
        """Step the scheduler until the table has the rates of this many steps."""
        while len(self._table) < num_steps:
            self._step_scheduler()

    def _step_scheduler(self) -> None:
        name = type(self._scheduler).__name__
        try:
            self._scheduler.step()
        except Exception as error:
            if len(self._table) == 1:
                raise ValueError(f"{name}: expected step() to work without arguments; got {error!r}") from error
            raise ValueError(
                f"{name} ends after step {len(self._table)} ({error}): expected a scheduler that lasts as long as the "
                f"run. Lengthen it, or write max_steps: {len(self._table)}"
            ) from error
        for before, now in zip(self._options, self._read_options(), strict=True):
            if changed := [key for key in before if now[key] != before[key]]:
                raise ValueError(f"{name}: expected it to set only learning rates; it also sets {changed[0]}")
        self._table.append(self._read_rates())

    def _read_rates(self) -> list[float]:
        return [float(group["lr"]) for group in self._groups]

    def _read_options(self) -> list[dict[str, str]]:
        return [{key: repr(group[key]) for key in group.keys() - {"params", "lr"}} for group in self._groups]


def _check_scheduler(scheduler: Any, optimizer: Any) -> None:
    import torch

    name = type(scheduler).__name__
    if isinstance(scheduler, torch.optim.lr_scheduler.ReduceLROnPlateau):
        raise ValueError(f"expected a scheduler that depends only on the step; got {name}, which follows a metric")
    if getattr(scheduler, "optimizer", None) is not optimizer:
        raise ValueError(f"expected an LRScheduler of the optimizer beside it, or None; got {name}, which is not")
    if getattr(scheduler, "cycle_momentum", False):
        raise ValueError(f"{name}: expected it to set only learning rates; write cycle_momentum=False")
    for inner in getattr(scheduler, "_schedulers", ()):
        _check_scheduler(inner, optimizer)


def _schedule_from_table(table: _LearningRateTable, rate: float, group_of: Mapping[str, int]) -> LearningRateSchedule:
    """Return the schedule of the largest learning rate; `per_array` scales down to each group's learning rate."""

    def rates_at(step: jax.Array | int) -> Any:
        result = jax.ShapeDtypeStruct((table.num_groups,), np.float32)  # type: ignore[no-untyped-call]
        return jax.pure_callback(table, result, jnp.asarray(step, np.int32), vmap_method="expand_dims")

    def per_array(step: jax.Array | int, direction: PyTree) -> Any:
        rates = rates_at(step)
        shares = jnp.where(rates.max() > 0, rates / rates.max(), 0.0)
        return jax.tree.map(lambda group, leaf: shares[group] * leaf, _label_groups(group_of, direction), direction)

    scale_groups = per_array if table.num_groups > 1 else None
    return LearningRateSchedule(lambda step: rates_at(step).max() / rate, scale_groups, check_length=table.check_length)
