"""SPARTA: after every step, workers average a small random part of their parameters."""

from __future__ import annotations

import functools
import itertools
from typing import Any

from psgdsim.base import rng
from psgdsim.base.arrays import trees
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.settings import Decay, Positive, Share
from psgdsim.base.types import Array, Params
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.codecs.selection import random_indices
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Models, Shard, Steps, Updates
from psgdsim.strategies.common.averaging import AllReduceAlgorithm, Reducer
from psgdsim.strategies.common.elastic import MinWorkers, elastic
from psgdsim.strategies.common.local_step import local_step
from psgdsim.strategies.common.parameters import Channels, GroupSize, Period, RingChunk, Segments
from psgdsim.strategies.common.peer_loss import OnPeerLoss
from psgdsim.strategies.common.uncoded_means import require_identity_codec, world_mean
from psgdsim.strategies.local.demo import MAX_ARRAY_SIZE
from psgdsim.strategies.local.islands import with_islands
from psgdsim.strategies.local.local_sgd import LocalRounds
from psgdsim.strategies.local.outer_optimizers import momentum_optimizer
from psgdsim.strategies.symmetric import Symmetric


@register_strategy("sparta")
def sparta(
    density: Share = 0.005,
    period: Period | None = None,
    *,
    outer_learning_rate: Positive = 0.7,
    outer_momentum: Decay = 0.9,
    algorithm: AllReduceAlgorithm = "auto",
    group_size: GroupSize | None = None,
    segments: Segments | None = None,
    channels: Channels | None = None,
    chunk: RingChunk | None = None,
    shard: Shard | None = None,
    on_peer_loss: OnPeerLoss = "fail",
    min_workers: MinWorkers = 1,
) -> Strategy:
    """Average a small random part of the parameters after every local step: SPARTA.

    All workers draw the same indices from the seed and the step, so only values are sent, unencoded. The result is
    the mean model. With `period`, this runs within `diloco` rounds: the codec encodes the pseudo-gradients, and
    evaluation uses the shared model of the rounds. With p = 1 this is `local_sgd` with a period of 1.

    Bytes per step: 2 (N-1) p m, and with `period` the bytes of `diloco`.

    Source: sparse parameter averaging as in EXO Gym, the authors' code (github.com/exo-explore/gym).

    Note:
        That code draws each index with probability p; here the count is fixed. Workers wait for each average.

    Args:
        density: the share of the parameters that is averaged in a step, p; at least one.
        period: local steps per round of `diloco`; null for no rounds.
        outer_learning_rate: as in `diloco`, with `period`.
        outer_momentum: as in `diloco`, with `period`.
        algorithm: the all-reduce algorithm, as in `all_reduce`; with `broadcast`, parameters go around a ring.
        group_size: ranks per group, for `hierarchical` and `leaders`.
        segments: segments per half, for `pipelined_tree`; 8 if null.
        channels: as in `all_reduce`.
        chunk: as in `all_reduce`.
        shard: as in `diloco`.
        on_peer_loss: as in `all_reduce`. Every step has a vote.
        min_workers: as in `all_reduce`.
    """
    reducer = Reducer(algorithm, group_size, segments).with_chunks(channels, chunk, is_sharded=shard is not None)
    outer = outer_learning_rate, outer_momentum

    async def inner(node: Node, task: Task, state: TrainState, ids: Array, step: int) -> tuple[Any, TrainState]:
        loss, state = await local_step(node, task, state, ids, step)
        indices, values = await node.compute(draw_kernel(task.seed, density), state.params, step)
        means = await world_mean(node, task, values, reducer, tag=f"drawn {step}")
        return loss, state._replace(params=await node.compute(SCATTER, state.params, indices, means))

    if period is not None:
        rounds = LocalRounds(period, "maintain", reducer, inner=inner, inner_periods=(1,))
        strategy = reducer.make_strategy(
            rounds.program(momentum_optimizer(*outer).step),
            steps=Steps(period=period, has_own_optimizer=True),
            updates=Updates(is_encoded=False),
        )
        return rounds.make_elastic(with_islands(strategy, shard, reducer.chunk), on_peer_loss, min_workers)
    if outer != (0.7, 0.9):
        raise ValueError("expected a period beside outer_learning_rate or outer_momentum: local steps per outer step")

    def check(world_size: int, codec: Codec) -> None:
        require_identity_codec("without `period` only parameters are sent, as they are")(world_size, codec)
        reducer.check(world_size, codec)

    async def worker(node: Node, task: Task) -> None:
        blocks, state = task.blocks(node.world_size), await node.restore(await node.compute(task.init, 0, None))
        for step in task.steps():
            loss, state = await inner(node, task, state, blocks.ids(step, node.rank), step)
            node.record(loss=loss)
            if not await node.checkpoint(step, [state.params], state):
                return

    strategy = reducer.make_strategy(
        Symmetric(worker),
        check=check,
        models=Models(is_replicated=False),
        updates=Updates(is_encoded=False, weighting="mean"),
    )
    return elastic(with_islands(strategy, shard, reducer.chunk), on_peer_loss, min_workers)


@functools.lru_cache(maxsize=16)
def draw_kernel(seed: int, density: float) -> Kernel:
    """Return `(params, step) -> (indices, values)`, each a list with a vector per piece of the parameters."""

    def draw(params: Params, step: Any) -> tuple[list[Any], list[Any]]:
        key, vectors = jax.random.fold_in(rng.key(seed, "sparta"), step), list(itertools.chain(*_param_vectors(params)))
        indices = [random_indices(key, vector.size, max(1, round(density * vector.size))) for vector in vectors]
        return indices, [vector[drawn] for vector, drawn in zip(vectors, indices, strict=True)]

    return Kernel("draw", lazy_jit(draw))


def _param_vectors(params: Params) -> list[list[Any]]:
    """Return the parameters of each dtype as vectors short enough for 32-bit indices."""
    return [jnp.array_split(vector, -(-vector.size // MAX_ARRAY_SIZE)) for vector in trees.to_vectors(params)]


def _set_at_indices(params: Params, indices: list[Any], values: list[Any]) -> Any:
    drawn, new = iter(indices), iter(values)
    changed = [[piece.at[next(drawn)].set(next(new)) for piece in pieces] for pieces in _param_vectors(params)]
    return trees.from_vectors([jnp.concatenate(pieces) for pieces in changed], params)


SCATTER = Kernel("put", lazy_jit(_set_at_indices))
