"""Local steps with an outer optimizer: the mean change of a round is a gradient for a slower, common step."""

from __future__ import annotations

import functools
from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import Field

from psgdsim.codecs.base import Codec
from psgdsim.compilation import jit_of, lazy_jit
from psgdsim.node import Kernel, Node
from psgdsim.optimizers import LearningRateSchedule, Optimizer
from psgdsim.strategies.addition import Addition, Algorithm
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.local_sgd import Buffers, InnerStep, Period, Rounds, Synced, step_alone
from psgdsim.strategies.uncoded_means import group_mean
from psgdsim.task import Task, TrainState

Momentum = Annotated[float, Field(ge=0, lt=1)]
Positive = Annotated[float, Field(gt=0)]
GroupSize = Annotated[int, Field(ge=1)]
Segments = Annotated[int, Field(ge=1, le=4096)]


@register_strategy("slow_mo")
def slow_mo(
    period: Period = 12,
    *,
    slow_learning_rate: Positive = 1.0,
    slow_momentum: Momentum = 0.7,
    buffers: Buffers = "reset",
    algorithm: Algorithm = "ring",
    group_size: GroupSize | None = None,
    segments: Segments | None = None,
) -> Strategy:
    """Train locally, average, and apply the change with a slow momentum: SlowMo.

    After tau local steps from x_0, the mean over the workers is x_tau. Then `v <- beta v + x_tau - x_0` and
    `x_0 <- x_0 + alpha v`. With alpha = 1 and beta = 0 this is `local_sgd`; with tau = 1, alpha = 1 and plain SGD,
    synchronous SGD with momentum beta; with one worker and beta = 0, Lookahead.

    Bytes per step: those of `local_sgd`.

    Source: Wang, Tantia, Ballas and Rabbat, ICLR 2020 (arXiv 1910.00643), algorithm 1.

    Note:
        The paper's momentum u is -v / gamma, with gamma the learning rate. Under a schedule, v is therefore multiplied
        by the ratio of the rates of this round and the last one, at most 2; at a rate of 0 nothing moves.

    Args:
        period: local steps per round, tau.
        slow_learning_rate: alpha.
        slow_momentum: beta; the paper uses 0.4 to 0.8.
        buffers: what happens to each worker's optimizer state after a round, as in `local_sgd`; the paper uses `reset`
            for SGD with momentum and `maintain` for Adam.
        algorithm: how changes are summed, as in `all_reduce`.
        group_size: ranks per group, for `hierarchical` and `leaders`.
        segments: segments per half, for `pipelined_tree`; 8 if null.
    """
    addition = Addition(algorithm, group_size, segments)

    async def step(node: Node, task: Task, state: TrainState, before: Synced, change: Any) -> Synced:
        now, schedule = 1.0, task.optimizer.schedule
        if schedule is not None:
            now = await node.compute(factor_kernel(schedule), state.step)
        memory, then = before.memory or (await node.compute(ZEROS, before.model), now)
        settings = now, then, slow_learning_rate, slow_momentum
        params, memory = await node.compute(SLOW_MOMENTUM, before.model, memory, change, *settings)
        return Synced(params, params, (memory, now))

    return Strategy(Rounds(period, buffers, addition).program(step), addition.check, averages_state=True)


@register_strategy("bmuf")
def bmuf(
    period: Period = 8,
    *,
    block_learning_rate: Positive = 1.0,
    block_momentum: Momentum | None = None,
    nesterov: bool = False,
    buffers: Buffers = "maintain",
    algorithm: Algorithm = "ring",
    group_size: GroupSize | None = None,
    segments: Segments | None = None,
) -> Strategy:
    """Train locally, and apply the mean change with a block momentum: BMUF.

    Blockwise model-update filtering. A round starts from W_b; after `period` local steps, G is the mean of w_i - W_b
    over the workers. Then `Delta <- eta Delta + zeta G` and `W <- W + Delta`. The next round starts from W, or from W +
    eta Delta with `nesterov`. Evaluated is W. A constant G moves W by G zeta / (1 - eta) per round, which is N G by
    default. Without `nesterov` and at a constant learning rate, this is `slow_mo` with beta = eta and alpha = zeta.

    Bytes per step: those of `local_sgd`.

    Source: Chen and Huo, ICASSP 2016.

    Args:
        period: local steps per round (block).
        block_learning_rate: zeta.
        block_momentum: eta; 1 - 1 / world_size if null.
        nesterov: whether to use Nesterov's momentum.
        buffers: what happens to each worker's optimizer state after a round, as in `local_sgd`.
        algorithm: how changes are summed, as in `all_reduce`.
        group_size: ranks per group, for `hierarchical` and `leaders`.
        segments: segments per half, for `pipelined_tree`; 8 if null.
    """
    addition = Addition(algorithm, group_size, segments)

    async def step(node: Node, _task: Task, _state: TrainState, before: Synced, change: Any) -> Synced:
        momentum = 1 - 1 / node.world_size if block_momentum is None else block_momentum
        memory, ahead = await _memory(node, before), momentum if nesterov else 0.0
        settings = block_learning_rate, momentum, ahead
        return Synced(*await node.compute(BLOCK_MOMENTUM, before.model, memory, change, *settings))

    return Strategy(Rounds(period, buffers, addition).program(step), addition.check, averages_state=True)


@register_strategy("diloco")
def diloco(
    period: Period = 500,
    *,
    outer_learning_rate: Positive = 0.7,
    outer_momentum: Momentum = 0.9,
    nesterov: bool = True,
    outer_optimizer: Optimizer | None = None,
    replicas: GroupSize = 1,
    algorithm: Algorithm = "ring",
    group_size: GroupSize | None = None,
    segments: Segments | None = None,
) -> Strategy:
    """Train locally for many steps, and treat the mean change as the gradient of an outer optimizer: DiLoCo.

    After H steps of the scenario's optimizer (AdamW in the paper), whose state each worker keeps, the outer gradient
    Delta is the mean of theta - theta_i. Then `b <- mu b + Delta` and `theta <- theta - lr (Delta + mu b)`, or
    `theta - lr b` without `nesterov`. With lr = 1 and mu = 0 this is `local_sgd`.

    With `replicas`, R neighbouring ranks are one worker: in every step they average their gradients around a ring, not
    encoded. All ranks take part in the sum of a round; `algorithm: hierarchical` with `group_size` R lets each of them
    exchange 1/R of it with the other workers.

    Bytes per step: those of `local_sgd`, and 2 (R-1) m within each worker.

    Source: Douillard et al., "DiLoCo", arXiv 2311.08105.

    Args:
        period: local steps per round, H.
        outer_learning_rate: lr.
        outer_momentum: mu.
        nesterov: whether the outer momentum is Nesterov's.
        outer_optimizer: any optimizer, such as `{kind: adam, learning_rate: 0.01}`, in place of the three settings
            above; its schedule counts rounds.
        replicas: ranks per worker, R; a divisor of world_size.
        algorithm: how changes are summed, as in `all_reduce`.
        group_size: ranks per group, for `hierarchical` and `leaders`.
        segments: segments per half, for `pipelined_tree`; 8 if null.
    """
    addition = Addition(algorithm, group_size, segments)
    outer = momentum_rule(outer_learning_rate, outer_momentum, is_nesterov=nesterov)
    if outer_optimizer is not None:
        outer = optimizer_rule(outer_optimizer, is_alone=outer == momentum_rule(0.7, 0.9))

    def check(world_size: int, codec: Codec) -> None:
        addition.check(world_size, codec)
        if world_size % replicas:
            raise ValueError(f"replicas: expected a divisor of world_size ({world_size}); got {replicas}")

    inner = step_alone if replicas == 1 else _step_of_replicas(replicas)
    return Strategy(Rounds(period, "maintain", addition, inner=inner).program(outer.step), check, averages_state=True)


@dataclass(frozen=True)
class OuterRule:
    """An outer optimizer, for a model or a fragment of one.

    Args:
        kernel: `(model, memory, change, *settings) -> (model, memory)`.
        settings: its last arguments.
        fresh: `(model) -> memory` at first; None if the kernel makes that itself.
    """

    kernel: Kernel
    settings: tuple[float, ...] = ()
    fresh: Kernel | None = None

    async def start(self, node: Node, model: Any) -> Any:
        """Return the memory before the first change."""
        return None if self.fresh is None else await node.compute(self.fresh, model)

    async def apply(self, node: Node, model: Any, memory: Any, change: Any) -> Any:
        """Return the model and the memory after the workers' mean change."""
        return await node.compute(self.kernel, model, memory, change, *self.settings)

    async def step(self, node: Node, _task: Task, _state: TrainState, before: Synced, change: Any) -> Synced:
        """End one of the `Rounds`."""
        memory = await self.start(node, before.model) if before.memory is None else before.memory
        params, memory = await self.apply(node, before.model, memory, change)
        return Synced(params, params, memory)


def momentum_rule(rate: float, momentum: float, *, is_nesterov: bool = True) -> OuterRule:
    """Return the outer optimizer of DiLoCo: SGD with momentum."""
    return OuterRule(NESTEROV if is_nesterov else HEAVY_BALL, (rate, momentum), ZEROS)


def optimizer_rule(optimizer: Optimizer, *, is_alone: bool) -> OuterRule:
    """Return any optimizer as the outer one; `is_alone` says that the settings which it replaces are not given."""
    if not is_alone:
        raise ValueError(
            "outer_optimizer: expected no outer_learning_rate or setting of the outer momentum beside it, for it has "
            "its own settings"
        )

    def outer_update(model: Any, memory: Any, change: Any) -> tuple[Any, Any]:
        import jax
        import jax.numpy as jnp

        transform, schedule = optimizer.transform(), optimizer.schedule
        # The memory is a list of arrays: a checkpoint would not bring back the classes of optax's states.
        fresh, structure = jax.tree.flatten((jnp.int32(1), transform.init(model)))
        number, opt_state = jax.tree.unflatten(structure, memory or fresh)
        direction, opt_state = transform.update(jax.tree.map(jnp.negative, change), opt_state, model)
        rate = optimizer.learning_rate * (1.0 if schedule is None else schedule.factor(number))
        model = jax.tree.map(lambda x, d: (x + rate * d).astype(x.dtype), model, direction)
        return model, jax.tree.leaves((number + 1, opt_state))

    return OuterRule(Kernel("outer_update", jit_of(optimizer, outer_update)))


def _step_of_replicas(replicas: int) -> InnerStep:
    """Return the local step of a worker that consists of so many ranks."""

    async def inner(node: Node, task: Task, state: TrainState, gradient: Any, step: int) -> TrainState:
        first = node.rank - node.rank % replicas
        mean = await group_mean(node, task, gradient, range(first, first + replicas), tag=f"gradient {step}")
        return await step_alone(node, task, state, mean, step)

    return inner


async def _memory(node: Node, before: Synced) -> Any:
    """Return the momentum so far, zeros at first."""
    return await node.compute(ZEROS, before.model) if before.memory is None else before.memory


# --- kernels ------------------------------------------------------------------------------------------------------


@functools.cache
def factor_kernel(schedule: LearningRateSchedule) -> Kernel:
    """Return `(step) -> factor`: what a schedule multiplies the learning rate of a step by."""
    return Kernel("factor", lazy_jit(schedule.factor))


def _zeros(tree: Any) -> Any:
    import jax
    import jax.numpy as jnp

    return jax.tree.map(jnp.zeros_like, tree)


def _slow_momentum(model: Any, memory: Any, change: Any, now: Any, then: Any, alpha: Any, beta: Any) -> tuple[Any, Any]:
    import jax
    import jax.numpy as jnp

    # The rate may be 0, now or then: the last term keeps 0 / 0 from being anything but 0.
    highest = jnp.maximum(jnp.maximum(then, now / 2), SMALLEST)
    kept = beta * now / highest
    memory = jax.tree.map(lambda v, c: (kept * v).astype(v.dtype) + c, memory, change)
    return jax.tree.map(lambda x, v: x + alpha * v, model, memory), memory


def _block_momentum(model: Any, memory: Any, change: Any, zeta: Any, eta: Any, ahead: Any) -> tuple[Any, Any, Any]:
    import jax

    memory = jax.tree.map(lambda d, g: eta * d + zeta * g, memory, change)
    model = jax.tree.map(lambda w, d: w + d, model, memory)
    return jax.tree.map(lambda w, d: w + ahead * d, model, memory), model, memory


def _heavy_ball(model: Any, memory: Any, change: Any, rate: Any, momentum: Any) -> tuple[Any, Any]:
    import jax

    memory = jax.tree.map(lambda b, c: momentum * b - c, memory, change)
    return jax.tree.map(lambda x, b: x - rate * b, model, memory), memory


def _nesterov(model: Any, memory: Any, change: Any, rate: Any, momentum: Any) -> tuple[Any, Any]:
    import jax

    memory = jax.tree.map(lambda b, c: momentum * b - c, memory, change)
    return jax.tree.map(lambda x, b, c: x - rate * (momentum * b - c), model, memory, change), memory


SMALLEST = 2.0**-126
"""The smallest float32 that no machine takes for 0."""

ZEROS = Kernel("zeros", lazy_jit(_zeros))
SLOW_MOMENTUM = Kernel("slow_momentum", lazy_jit(_slow_momentum))
BLOCK_MOMENTUM = Kernel("block_momentum", lazy_jit(_block_momentum))
HEAVY_BALL = Kernel("heavy_ball", lazy_jit(_heavy_ball))
NESTEROV = Kernel("nesterov", lazy_jit(_nesterov))
