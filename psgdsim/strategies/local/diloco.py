"""DiLoCo: local steps, then an outer optimizer that takes the mean change as a pseudo-gradient."""

from __future__ import annotations

from typing import Any

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Decay, Positive
from psgdsim.base.types import Array
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Node
from psgdsim.core.optimizers import Optimizer
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Engines, Models, Recovery, Shard, Steps
from psgdsim.strategies.common.averaging import AllReduceAlgorithm, Reducer
from psgdsim.strategies.common.elastic import MinWorkers
from psgdsim.strategies.common.gradients import local_gradient
from psgdsim.strategies.common.local_step import local_step
from psgdsim.strategies.common.parameters import Channels, GroupSize, Period, RingChunk, Segments
from psgdsim.strategies.common.peer_loss import OnPeerLoss
from psgdsim.strategies.common.uncoded_means import group_mean
from psgdsim.strategies.local.islands import with_islands
from psgdsim.strategies.local.local_sgd import InnerStep, LocalRounds
from psgdsim.strategies.local.outer_optimizers import choose_outer_optimizer, momentum_optimizer


@register_strategy("diloco")
@also_called(keys={"momentum": "outer_momentum"})
def diloco(
    period: Period = 500,
    *,
    outer_learning_rate: Positive = 0.7,
    outer_momentum: Decay = 0.9,
    nesterov: bool = True,
    outer_optimizer: Optimizer | None = None,
    replicas: GroupSize = 1,
    algorithm: AllReduceAlgorithm = "auto",
    group_size: GroupSize | None = None,
    segments: Segments | None = None,
    channels: Channels | None = None,
    chunk: RingChunk | None = None,
    shard: Shard | None = None,
    on_peer_loss: OnPeerLoss = "fail",
    min_workers: MinWorkers = 1,
) -> Strategy:
    """Train locally for many steps, then apply the mean pseudo-gradient with an outer optimizer: DiLoCo.

    Each worker takes H steps of the scenario's optimizer (AdamW in the paper) and keeps the optimizer state. The
    pseudo-gradient Delta is the mean of theta - theta_i. Then `b <- mu b + Delta` and `theta <- theta - lr (Delta + mu
    b)`, or `theta - lr b` without `nesterov`. With lr = 1 and mu = 0 this is `local_sgd`.

    With `replicas`, R neighbouring ranks are one worker: in every step they average their gradients around a ring, not
    encoded. All ranks take part in the sum of a round; `algorithm: hierarchical` with `group_size` R lets each rank
    exchange 1/R of the sum with the other workers.

    Bytes per step: the same as `local_sgd`, and 2 (R-1) m within each worker.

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
        channels: as in `all_reduce`.
        chunk: as in `all_reduce`.
        shard: such as `{stage: 3, group: 8}`: a worker is an island of ranks that divide its model, as in `all_reduce`,
            or several such groups with `replicas`. In a round, each rank exchanges only its shard.
        on_peer_loss: as in `all_reduce`. With `replicas` or `shard`, a lost rank takes its whole island out.
        min_workers: as in `all_reduce`.
    """
    reducer = Reducer(algorithm, group_size, segments).with_chunks(channels, chunk, is_sharded=shard is not None)
    momentum = momentum_optimizer(outer_learning_rate, outer_momentum, is_nesterov=nesterov)
    outer = choose_outer_optimizer(outer_optimizer, momentum, default_rate=0.7)

    def check(world_size: int, codec: Codec) -> None:
        reducer.check(world_size, codec)
        if shard is None and world_size % replicas:
            raise ValueError(f"replicas: expected a divisor of world_size ({world_size}); got {replicas}")

    inner = local_step if replicas == 1 or shard else _replicated_step(replicas)
    rounds = LocalRounds(period, "maintain", reducer, inner=inner)
    strategy = reducer.make_strategy(
        rounds.program(outer.step),
        steps=Steps(period=period, has_own_optimizer=True),
        check=check,
        models=Models(averages_state=True),
        recovery=Recovery(group=replicas),
        engines=Engines(vectorized=True),
    )
    return rounds.make_elastic(with_islands(strategy, shard, reducer.chunk, replicas), on_peer_loss, min_workers)


def _replicated_step(replicas: int) -> InnerStep:
    """Return the local step of a worker that consists of `replicas` ranks."""

    async def inner(node: Node, task: Task, state: TrainState, ids: Array, step: int) -> tuple[Any, TrainState]:
        loss, gradient = await local_gradient(node, task, state.params, ids, step)
        first = node.rank - node.rank % replicas
        ranks = range(first, min(first + replicas, node.world_size))  # a returning rank warms up alone
        mean = await group_mean(node, task, gradient, ranks, tag=f"gradient {step}")
        return loss, await node.compute(task.apply, state, mean)

    return inner
