"""DES-LOC: the parameters and each optimizer moment are averaged with separate periods."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.lazy import jax
from psgdsim.base.types import Array
from psgdsim.core.node import Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Models, Shard, Steps, Updates
from psgdsim.strategies.common.averaging import AllReduceAlgorithm, Reducer
from psgdsim.strategies.common.elastic import MinWorkers
from psgdsim.strategies.common.local_step import local_step
from psgdsim.strategies.common.parameters import Channels, GroupSize, Period, RingChunk, Segments
from psgdsim.strategies.common.peer_loss import OnPeerLoss
from psgdsim.strategies.common.uncoded_means import world_mean
from psgdsim.strategies.local.islands import with_islands
from psgdsim.strategies.local.local_sgd import LocalRounds, mean_outer_step

FIRST_MOMENT_FIELDS: Final = ("mu", "trace")
SECOND_MOMENT_FIELDS: Final = ("nu", "v", "v_row", "v_col")
"""The field names of the moments in optax states."""


@register_strategy("des_loc")
def des_loc(
    period: Period = 32,
    first_moment_period: Period | None = None,
    second_moment_period: Period | None = None,
    *,
    algorithm: AllReduceAlgorithm = "auto",
    group_size: GroupSize | None = None,
    segments: Segments | None = None,
    channels: Channels | None = None,
    chunk: RingChunk | None = None,
    shard: Shard | None = None,
    on_peer_loss: OnPeerLoss = "fail",
    min_workers: MinWorkers = 1,
) -> Strategy:
    """Average the parameters often, and the optimizer's slower moments less often: DES-LOC.

    This is `local_sgd` with period K_x, in which the workers also average the first moment of their optimizer every K_u
    steps and the second every K_v steps, if the optimizer has such moments. The codec encodes the changes of the
    parameters; moments are sent unencoded. With equal periods and `adam` this is Local Adam, `local_sgd` with `buffers:
    average`.

    Bytes per step: 2 (N-1) m (1/K_x + 1/K_u + 1/K_v) with `adam`; by default half of Local Adam's.

    Source: Iacob et al., "DES-LOC", arXiv 2505.22549, as in the first author's code.

    Note:
        As in that code, a round's first gradient is computed after averaging; descriptions of the paper compute it
        before. Gradients are clipped only if the optimizer has `clip_norm`. If only some workers have seen a feature,
        the others divide the averaged first moment by a second moment near 0. A larger `eps`, such as 1e-4, prevents
        this.

    Args:
        period: steps between parameter averages, K_x.
        first_moment_period: K_u; 3 K_x if null.
        second_moment_period: K_v; 6 K_x if null.
        algorithm: the all-reduce algorithm, as in `all_reduce`; with `broadcast`, moments go around a ring.
        group_size: ranks per group, for `hierarchical` and `leaders`.
        segments: segments per half, for `pipelined_tree`; 8 if null.
        channels: as in `all_reduce`.
        chunk: as in `all_reduce`.
        shard: as in `diloco`.
        on_peer_loss: as in `all_reduce`. A step that averages a moment has a vote too.
        min_workers: as in `all_reduce`.
    """
    reducer = Reducer(algorithm, group_size, segments).with_chunks(channels, chunk, is_sharded=shard is not None)
    periods = {
        FIRST_MOMENT_FIELDS: first_moment_period or 3 * period,
        SECOND_MOMENT_FIELDS: second_moment_period or 6 * period,
    }

    async def inner(node: Node, task: Task, state: TrainState, ids: Array, step: int) -> tuple[Any, TrainState]:
        loss, state = await local_step(node, task, state, ids, step)
        names = {name for moment, steps in periods.items() if step % steps == 0 for name in moment}
        due = _arrays_in_fields(state.opt_state, names) if names else {}
        if not due:
            return loss, state
        means = await world_mean(node, task, list(due.values()), reducer, tag=f"moments {step}")
        by_path = dict(zip(due, means, strict=True))
        return loss, state._replace(opt_state=jax.tree_util.tree_map_with_path(by_path.get, state.opt_state))

    rounds = LocalRounds(period, "maintain", reducer, inner=inner, inner_periods=tuple(periods.values()))
    program = rounds.program(mean_outer_step)
    strategy = reducer.make_strategy(
        program,
        steps=Steps(period=period),
        models=Models(averages_state=True),
        updates=Updates(is_encoded=False, weighting="mean"),
    )
    return rounds.make_elastic(with_islands(strategy, shard, reducer.chunk), on_peer_loss, min_workers)


def _arrays_in_fields(opt_state: Any, names: set[str]) -> dict[Any, Any]:
    """Return the arrays in fields with the given names, keyed by path."""
    pairs = jax.tree_util.tree_leaves_with_path(opt_state)
    return {path: leaf for path, leaf in pairs if any(getattr(key, "name", None) in names for key in path)}
