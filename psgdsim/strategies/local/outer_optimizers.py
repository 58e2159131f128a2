"""Local steps with an outer optimizer, which treats the negative mean change of a round as a pseudo-gradient."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from psgdsim.base.arrays.layout import Layout
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Decay, Positive
from psgdsim.base.types import Params, PyTree
from psgdsim.base.xla.jit import cached_jit, lazy_jit
from psgdsim.core.node import Kernel, Node
from psgdsim.core.optimizers import Optimizer
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Models, Shard, Steps
from psgdsim.strategies.common.averaging import AllReduceAlgorithm, Reducer
from psgdsim.strategies.common.elastic import MinWorkers
from psgdsim.strategies.common.ops import ZEROS, lr_factor_kernel
from psgdsim.strategies.common.parameters import Channels, GroupSize, Period, RingChunk, Segments
from psgdsim.strategies.common.peer_loss import OnPeerLoss
from psgdsim.strategies.local.islands import with_islands
from psgdsim.strategies.local.local_sgd import BufferPolicy, LocalRounds, SyncedState


@register_strategy("slow_mo")
@also_called(
    keys={
        "slow_lr slowmo_lr": "slow_learning_rate",
        "slowmo_momentum beta": "slow_momentum",
        "slowmo_frequency": "period",
    }
)
def slow_mo(
    period: Period = 12,
    *,
    slow_learning_rate: Positive = 1.0,
    slow_momentum: Decay = 0.7,
    buffers: BufferPolicy = "reset",
    algorithm: AllReduceAlgorithm = "auto",
    group_size: GroupSize | None = None,
    segments: Segments | None = None,
    channels: Channels | None = None,
    chunk: RingChunk | None = None,
    shard: Shard | None = None,
    on_peer_loss: OnPeerLoss = "fail",
    min_workers: MinWorkers = 1,
) -> Strategy:
    """Train locally, average, and apply the change with a slow momentum: SlowMo.

    After tau local steps from x_0, the mean over the workers is x_tau. Then `v <- beta v + x_tau - x_0` and
    `x_0 <- x_0 + alpha v`. With alpha = 1 and beta = 0 this is `local_sgd`; with tau = 1, alpha = 1 and plain SGD,
    synchronous SGD with momentum beta; with one worker and beta = 0, Lookahead.

    Bytes per step: those of `local_sgd`.

    Source: Wang, Tantia, Ballas and Rabbat, ICLR 2020 (arXiv 1910.00643), algorithm 1.

    Note:
        The paper's momentum u is -v / gamma, where gamma is the learning rate. Under a schedule, v is therefore
        multiplied by the ratio of this round's learning rate to the previous round's, at most 2. At learning rate 0 the
        model does not move.

    Args:
        period: local steps per round, tau.
        slow_learning_rate: alpha.
        slow_momentum: beta; the paper uses 0.4 to 0.8.
        buffers: what happens to each worker's optimizer state after a round, as in `local_sgd`; the paper uses `reset`
            for SGD with momentum and `maintain` for Adam.
        algorithm: how changes are summed, as in `all_reduce`.
        group_size: ranks per group, for `hierarchical` and `leaders`.
        segments: segments per half, for `pipelined_tree`; 8 if null.
        channels: as in `all_reduce`.
        chunk: as in `all_reduce`.
        shard: as in `diloco`.
        on_peer_loss: as in `all_reduce`.
        min_workers: as in `all_reduce`.
    """
    reducer = Reducer(algorithm, group_size, segments).with_chunks(channels, chunk, is_sharded=shard is not None)

    async def step(node: Node, task: Task, state: TrainState, before: SyncedState, change: PyTree) -> SyncedState:
        factor, schedule = 1.0, task.optimizer.schedule
        if schedule is not None:
            factor = await node.compute(lr_factor_kernel(schedule), state.step)
        buffer, last_factor = before.outer_state or (await node.compute(ZEROS, before.model), factor)
        settings = factor, last_factor, slow_learning_rate, slow_momentum
        params, buffer = await node.compute(SLOW_MOMENTUM, before.model, buffer, change, *settings)
        return SyncedState(params, params, (buffer, factor))

    rounds = LocalRounds(period, buffers, reducer)
    strategy = reducer.make_strategy(
        rounds.program(step), steps=Steps(period=period, has_own_optimizer=True), models=Models(averages_state=True)
    )
    return rounds.make_elastic(with_islands(strategy, shard, reducer.chunk), on_peer_loss, min_workers)


@register_strategy("bmuf")
def bmuf(
    period: Period = 8,
    *,
    block_learning_rate: Positive = 1.0,
    block_momentum: Decay | None = None,
    nesterov: bool = False,
    buffers: BufferPolicy = "maintain",
    algorithm: AllReduceAlgorithm = "auto",
    group_size: GroupSize | None = None,
    segments: Segments | None = None,
    channels: Channels | None = None,
    chunk: RingChunk | None = None,
    shard: Shard | None = None,
    on_peer_loss: OnPeerLoss = "fail",
    min_workers: MinWorkers = 1,
) -> Strategy:
    """Train locally, and apply the mean change with a block momentum: BMUF.

    Blockwise model-update filtering. A round starts from W_b; after `period` local steps, G is the mean of w_i - W_b
    over the workers. Then `Delta <- eta Delta + zeta G` and `W <- W + Delta`. The next round starts from W, or from W +
    eta Delta with `nesterov`. Evaluation uses W. A constant G moves W by G zeta / (1 - eta) per round, which is N G by
    default. Without `nesterov` and at a constant learning rate, this is `slow_mo` with beta = eta and alpha = zeta.

    Bytes per step: those of `local_sgd`.

    Source: Chen and Huo, ICASSP 2016.

    Args:
        period: local steps per round (block).
        block_learning_rate: zeta.
        block_momentum: eta; 1 - 1 / N if null, for the N workers that are present.
        nesterov: whether to use Nesterov's momentum.
        buffers: what happens to each worker's optimizer state after a round, as in `local_sgd`.
        algorithm: how changes are summed, as in `all_reduce`.
        group_size: ranks per group, for `hierarchical` and `leaders`.
        segments: segments per half, for `pipelined_tree`; 8 if null.
        channels: as in `all_reduce`.
        chunk: as in `all_reduce`.
        shard: as in `diloco`.
        on_peer_loss: as in `all_reduce`.
        min_workers: as in `all_reduce`.
    """
    reducer = Reducer(algorithm, group_size, segments).with_chunks(channels, chunk, is_sharded=shard is not None)

    async def step(node: Node, _task: Task, _state: TrainState, before: SyncedState, change: PyTree) -> SyncedState:
        momentum = 1 - 1 / node.world_size if block_momentum is None else block_momentum
        buffer = await node.compute(ZEROS, before.model) if before.outer_state is None else before.outer_state
        settings = block_learning_rate, momentum, momentum if nesterov else 0.0
        return SyncedState(*await node.compute(BLOCK_MOMENTUM, before.model, buffer, change, *settings))

    rounds = LocalRounds(period, buffers, reducer)
    strategy = reducer.make_strategy(
        rounds.program(step), steps=Steps(period=period, has_own_optimizer=True), models=Models(averages_state=True)
    )
    return rounds.make_elastic(with_islands(strategy, shard, reducer.chunk), on_peer_loss, min_workers)


@dataclass(frozen=True)
class OuterOptimizer:
    """An outer optimizer for a model or a model fragment.

    Args:
        kernel: given the arrays' layout, the kernel `(model, state, change, *settings) -> (model, state)`.
        settings: the kernel's trailing arguments.
        init_kernel: `(model) -> state`, the initial state; None if `kernel` creates the state.
    """

    kernel: Callable[[Layout], Kernel]
    settings: tuple[float, ...] = ()
    init_kernel: Kernel | None = None

    async def start(self, node: Node, model: Params) -> Any:
        """Return the initial optimizer state."""
        return None if self.init_kernel is None else await node.compute(self.init_kernel, model)

    async def apply(self, node: Node, model: Params, outer_state: Any, change: PyTree, layout: Layout) -> Any:
        """Apply the workers' mean change; return the model and the optimizer state."""
        return await node.compute(self.kernel(layout), model, outer_state, change, *self.settings)

    async def step(
        self, node: Node, task: Task, _state: TrainState, before: SyncedState, change: PyTree
    ) -> SyncedState:
        """The outer step for `LocalRounds`."""
        outer_state = await self.start(node, before.model) if before.outer_state is None else before.outer_state
        params, outer_state = await self.apply(node, before.model, outer_state, change, task.model.layout)
        return SyncedState(params, params, outer_state)


def momentum_optimizer(rate: float, momentum: float, *, is_nesterov: bool = True) -> OuterOptimizer:
    """Return the outer optimizer of DiLoCo: SGD with momentum."""
    return OuterOptimizer(_nesterov_kernel if is_nesterov else _heavy_ball_kernel, (rate, momentum), ZEROS)


def _nesterov_kernel(_layout: Layout) -> Kernel:
    return NESTEROV


def _heavy_ball_kernel(_layout: Layout) -> Kernel:
    return HEAVY_BALL


def choose_outer_optimizer(
    optimizer: Optimizer | None, momentum: OuterOptimizer, *, default_rate: float
) -> OuterOptimizer:
    """Return `optimizer` as an outer optimizer, or else `momentum`; raise if the user has configured both."""
    if optimizer is None:
        return momentum
    if momentum != momentum_optimizer(default_rate, 0.9):
        raise ValueError(
            "outer_optimizer: expected no outer_learning_rate or setting of the outer momentum beside it, as it has "
            "its own settings"
        )
    return OuterOptimizer(functools.cache(functools.partial(_outer_update_kernel, optimizer)))


def _outer_update_kernel(optimizer: Optimizer, layout: Layout) -> Kernel:
    def outer_update(model: Params, outer_state: Any, change: PyTree) -> tuple[Any, Any]:
        transform, schedule = optimizer.for_layout(layout), optimizer.schedule
        # The state is a flat list of arrays, because a checkpoint cannot restore optax's state classes.
        fresh, structure = jax.tree.flatten((jnp.int32(1), transform.init(model)))
        number, opt_state = jax.tree.unflatten(structure, outer_state or fresh)
        direction, opt_state = transform.update(jax.tree.map(jnp.negative, change), opt_state, model)
        rate = optimizer.learning_rate * (1.0 if schedule is None else schedule.factor(number))
        model = jax.tree.map(lambda x, d: (x + rate * d).astype(x.dtype), model, direction)
        return model, jax.tree.leaves((number + 1, opt_state))

    return Kernel("outer_update", cached_jit(optimizer, outer_update, layout))


# --- kernels ------------------------------------------------------------------------------------------------------


def _slow_momentum(
    model: Params, buffer: Any, change: PyTree, factor: Any, last_factor: Any, alpha: Any, beta: Any
) -> tuple[Any, Any]:
    # Either learning rate may be 0. The lower bound makes 0 / 0 evaluate to 0.
    highest = jnp.maximum(jnp.maximum(last_factor, factor / 2), MIN_NORMAL_FLOAT32)
    decay = beta * factor / highest
    buffer = jax.tree.map(lambda v, c: (decay * v).astype(v.dtype) + c, buffer, change)
    return jax.tree.map(lambda x, v: x + alpha * v, model, buffer), buffer


def _block_momentum(
    model: Params, buffer: Any, change: PyTree, zeta: Any, eta: Any, lookahead: Any
) -> tuple[Any, Any, Any]:
    buffer = jax.tree.map(lambda d, g: eta * d + zeta * g, buffer, change)
    model = jax.tree.map(lambda w, d: w + d, model, buffer)
    return jax.tree.map(lambda w, d: w + lookahead * d, model, buffer), model, buffer


def _heavy_ball(model: Params, buffer: Any, change: PyTree, rate: Any, momentum: Any) -> tuple[Any, Any]:
    buffer = jax.tree.map(lambda b, c: momentum * b - c, buffer, change)
    return jax.tree.map(lambda x, b: x - rate * b, model, buffer), buffer


def _nesterov_step(model: Params, buffer: Any, change: PyTree, rate: Any, momentum: Any) -> tuple[Any, Any]:
    buffer = jax.tree.map(lambda b, c: momentum * b - c, buffer, change)
    return jax.tree.map(lambda x, b, c: x - rate * (momentum * b - c), model, buffer, change), buffer


MIN_NORMAL_FLOAT32 = 2.0**-126
"""The smallest normal float32, which no hardware flushes to zero."""

SLOW_MOMENTUM = Kernel("slow_momentum", lazy_jit(_slow_momentum))
BLOCK_MOMENTUM = Kernel("block_momentum", lazy_jit(_block_momentum))
HEAVY_BALL = Kernel("heavy_ball", lazy_jit(_heavy_ball))
NESTEROV = Kernel("nesterov", lazy_jit(_nesterov_step))
