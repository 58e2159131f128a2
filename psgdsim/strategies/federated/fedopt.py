"""Server optimizers for federated learning (FedOpt). The pseudo-gradient is the clients' negative mean update."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Literal, NamedTuple

from psgdsim.base.lazy import jax, jnp, optax
from psgdsim.base.parts.settings import Decay, Positive
from psgdsim.base.types import Params, PyTree
from psgdsim.core.node import Node
from psgdsim.core.optimizers import LearningRate, LearningRateSchedule, Optimizer, in_float32, register_optimizer
from psgdsim.core.optimizers.arrays import Arrays, PerArray
from psgdsim.core.task import Task
from psgdsim.strategies.common.ops import ADD_CHANGE, DIFFERENCE
from psgdsim.strategies.federated.sharing import ParameterSharing

Variant = Literal["paper", "flower"]


class ServerModel:
    """The model on a federated server.

    Args:
        optimizer: applies the updates; None adds the updates directly.
        sharing: the parameters that the server holds; local parameters keep their initial values.

    Attributes:
        snapshot: the state to checkpoint: the parameters, or a `TrainState` if there is an optimizer.
    """

    def __init__(self, node: Node, task: Task, optimizer: Optimizer | None, sharing: ParameterSharing) -> None:
        self._node, self._is_plain, self._sharing = node, optimizer is None, sharing
        self._task = task if optimizer is None else replace(task, optimizer=optimizer)
        self._initial: Any = None
        self.snapshot: Any = None

    @property
    def params(self) -> Any:
        """The shared parameters."""
        return self.snapshot if self._is_plain else self.snapshot.params

    @property
    def full_params(self) -> Any:
        """The model to evaluate."""
        return self._sharing.merge_params(self.params, self._initial)

    async def start(self) -> None:
        """Initialize the model."""
        state = await self._node.compute(self._task.init, 0, None)
        if self._sharing.local:
            self._initial = state.params
            state = await self._node.compute(self._task.start, self._sharing.shared_params(state.params))
        self.snapshot = state.params if self._is_plain else state

    async def move_to(self, params: Params) -> None:
        """Take the parameters that a rule has computed; an optimizer gets the way there as the update."""
        if self._is_plain:
            self.snapshot = params
        else:
            await self.apply_update(await self._node.compute(DIFFERENCE, params, self.params))

    async def apply_update(self, change: PyTree) -> None:
        """Apply the clients' combined update."""
        if self._is_plain:
            self.snapshot = await self._node.compute(ADD_CHANGE, self.snapshot, change)
        else:
            gradient = await self._node.compute(self._task.weighted_sum, [-1.0], [change])
            self.snapshot = await self._node.compute(self._task.apply, self.snapshot, gradient)


@register_optimizer("fed_adam")
def fed_adam(
    learning_rate: LearningRate,
    *,
    b1: Decay = 0.9,
    b2: Decay = 0.99,
    tau: Positive = 1e-3,
    schedule: LearningRateSchedule | None = None,
    variant: Variant = "paper",
) -> Optimizer:
    """Adam without bias correction: the `server_optimizer` of FedAdam.

    `m <- b1 m + (1 - b1) g`, `v <- b2 v + (1 - b2) g^2` and `w <- w - learning_rate m / (sqrt(v) + tau)`, from m = 0
    and v = tau^2.

    Source: Reddi et al., "Adaptive Federated Optimization", ICLR 2021, arXiv 2003.00295, algorithm 2.

    Args:
        learning_rate: step size.
        b1: decay rate of m.
        b2: decay rate of v.
        tau: adaptivity; smaller values are more adaptive.
        schedule: how the learning rate changes over the steps; null for a constant rate.
        variant: `flower` follows Flower 1.42: v starts at 0, and step t is multiplied by
            sqrt(1 - b2^(t+1)) / (1 - b1^(t+1)).
    """

    def correction(step: Any) -> Any:
        return jnp.sqrt(_one_minus_power(b2, step + 1)) / _one_minus_power(b1, step + 1)

    rule = _AdaptiveRule(b1, tau, lambda v, g: b2 * v + (1 - b2) * g * g, first_v=tau**2)
    if variant == "flower":
        rule = rule._replace(first_v=0.0, correction=correction)
    return Optimizer(learning_rate, _adaptive_transform(rule), schedule)


def _one_minus_power(decay: float, exponent: Any) -> Any:
    """Return 1 - decay^exponent; a plain subtraction would lose most digits in float32."""
    return -jnp.expm1(exponent * math.log(decay)) if decay else 1.0


@register_optimizer("fed_yogi")
def fed_yogi(
    learning_rate: LearningRate,
    *,
    b1: Decay = 0.9,
    b2: Decay = 0.99,
    tau: Positive = 1e-3,
    schedule: LearningRateSchedule | None = None,
    variant: Variant = "paper",
) -> Optimizer:
    """Step as `fed_adam` does, but forget large gradients more slowly: the `server_optimizer` of FedYogi.

    `v <- v - (1 - b2) g^2 sign(v - g^2)`.

    Source: Reddi et al., "Adaptive Federated Optimization", ICLR 2021, arXiv 2003.00295, algorithm 2.

    Args:
        learning_rate: step size.
        b1: decay rate of m.
        b2: the closer to 1, the more slowly v changes.
        tau: adaptivity; smaller values are more adaptive.
        schedule: how the learning rate changes over the steps; null for a constant rate.
        variant: `flower` follows Flower 1.42, where v starts at 0.
    """

    def update_v(v: Any, g: Any) -> Any:
        return v - (1 - b2) * g * g * jnp.sign(v - g * g)

    first_v = 0.0 if variant == "flower" else tau**2
    return Optimizer(learning_rate, _adaptive_transform(_AdaptiveRule(b1, tau, update_v, first_v)), schedule)


class _AdaptiveRule(NamedTuple):
    """`v <- update_v(v, g)` from `first_v`; `correction` maps the step, from 1, to a factor on that step."""

    b1: float
    tau: float
    update_v: Callable[[Any, Any], Any]
    first_v: float
    correction: Callable[[Any], Any] | None = None


def _adaptive_transform(rule: _AdaptiveRule) -> PerArray:
    """Return the transformation of a rule. optax's Adam and Yogi always apply their own bias correction."""
    b1, tau, update_v, first_v, correction = rule

    def init(params: Params) -> Any:
        return jax.tree.map(jnp.zeros_like, params), jax.tree.map(lambda p: jnp.full_like(p, first_v), params)

    def update(updates: Any, state: Any, _params: Params = None) -> Any:
        means = jax.tree.map(lambda m, g: b1 * m + (1 - b1) * g, state[0], updates)
        squares = jax.tree.map(update_v, state[1], updates)
        return jax.tree.map(lambda m, v: -m / (jnp.sqrt(v) + tau), means, squares), (means, squares)

    def make(arrays: Arrays) -> optax.GradientTransformation:
        transform = optax.GradientTransformation(init, update)
        if correction is not None:
            transform = optax.chain(transform, optax.scale_by_schedule(lambda count: correction(count + 1)))
        return optax.chain(arrays.decay(0.0), transform) if arrays.sets("weight_decay") else transform

    return in_float32(PerArray(make))
