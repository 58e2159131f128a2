"""NoLoCo: DiLoCo's outer step within small random groups, without a global barrier."""

from __future__ import annotations

from collections.abc import Coroutine
from functools import partial
from typing import Annotated, Any

from pydantic import Field

from psgdsim.base import rng
from psgdsim.base.lazy import jax
from psgdsim.base.parts.settings import Decay, Positive
from psgdsim.base.types import Payload
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.core.wrapped_node import WrappedNode
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Models, Shard, Steps, Updates
from psgdsim.strategies.common.elastic import MinWorkers, elastic
from psgdsim.strategies.common.local_step import local_step
from psgdsim.strategies.common.ops import ZEROS, add_change
from psgdsim.strategies.common.own_rounds import OwnRounds
from psgdsim.strategies.common.parameters import Period
from psgdsim.strategies.common.peer_loss import OnPeerLoss
from psgdsim.strategies.common.uncoded_means import group_mean, require_identity_codec
from psgdsim.strategies.local.islands import with_islands


@register_strategy("no_loco")
def no_loco(
    period: Period = 50,
    group_size: Annotated[int, Field(ge=2)] = 2,
    *,
    outer_learning_rate: Positive = 0.7,
    outer_momentum: Decay = 0.5,
    shard: Shard | None = None,
    on_peer_loss: OnPeerLoss = "fail",
    min_workers: MinWorkers = 1,
) -> Strategy:
    """Train locally, and take the outer step with a random partner instead of all workers: NoLoCo.

    Each worker has slow weights phi_i, from which H local steps lead to theta_i. Then the workers are divided into
    random groups, and with means over the group `delta_i <- mu delta_i + lr mean(theta_j - phi_j) - lr (phi_i -
    mean(phi_j))` and `phi_i <- phi_i + delta_i`. The last term keeps the workers together. The result is the mean of
    all phi. With one group of all workers this is `diloco` without `nesterov`.

    Bytes per step: N m / H in pairs; 2 (n-1) m / H for each group of n.

    Source: "NoLoCo: No-all-reduce Low Communication Training Method for Large Models", arXiv 2506.10911, as in the
    authors' code.

    Note:
        That code sends changes and slow weights. Their sum theta_j is sufficient and halves the bytes. The paper also
        routes activations randomly between pipeline stages; here each worker has the whole model. The paper's equation
        2 has a separate factor for the last term, here lr, and a minus sign before the mean change, which would
        increase the loss.

    Args:
        period: local steps per round, H.
        group_size: workers per group, n; leftover workers join the other groups.
        outer_learning_rate: lr.
        outer_momentum: mu.
        shard: as in `diloco`.
        on_peer_loss: as in `all_reduce`. With `drop` or `wait`, the vote of each round is a global barrier.
        min_workers: as in `all_reduce`.
    """
    outer = outer_learning_rate, outer_momentum

    async def worker(node: Node, task: Task) -> None:
        advance = partial(_take_local_step, node, task) if task.model.own_round is None else OwnRounds(node, task).step
        state = await node.compute(task.init, 0, None)
        state, slow, momentum = await node.restore((state, state.params, await node.compute(ZEROS, state.params)))
        for step in task.steps():
            state, is_end = await advance(state, step, period)
            if is_end:
                [group] = (
                    ranks for ranks in random_groups(task.seed, step, node.world_size, group_size) if node.rank in ranks
                )
                mean = await group_mean(_GossipNode(node), task, state.params, group, tag=f"model {step}")
                slow, momentum = await node.compute(OUTER_STEP, slow, momentum, mean, *outer)
                state = state._replace(params=slow)
            if not await node.checkpoint(step, [slow], (state, slow, momentum)):
                return

    check = require_identity_codec("whole models are sent, to changing partners")
    strategy = Strategy(
        worker,
        check,
        models=Models(is_replicated=False),
        updates=Updates(is_encoded=False, weighting="mean"),
        steps=Steps(depends_on_time=False, period=period, between_steps=None, has_own_optimizer=True),
    )
    return elastic(with_islands(strategy, shard), on_peer_loss, min_workers, is_local=lambda _, step: step % period > 0)


async def _take_local_step(
    node: Node, task: Task, state: TrainState, step: int, period: int
) -> tuple[TrainState, bool]:
    """Return the state after a local step, and whether the step ends a round."""
    loss, state = await local_step(node, task, state, task.blocks(node.world_size).ids(step, node.rank), step)
    node.record(loss=loss)
    return state, step % period == 0 or step == task.schedule.last_step or await node.is_last(step)


class _GossipNode(WrappedNode):
    """A node whose collectives are marked as gossip."""

    def shortcut(self, exchange: CollectiveSpec, value: Payload, tag: str, /) -> Coroutine[Any, Any, Any] | None:
        return self._node.shortcut(exchange._replace(is_gossip=True), value, tag)


def random_groups(seed: int, step: int, world_size: int, size: int) -> list[list[int]]:
    """Return the groups of the round that ends with a step.

    Example:
        >>> [len(group) for group in random_groups(seed=1, step=50, world_size=5, size=2)]
        [3, 2]
    """
    order, num = rng.stream(seed, "groups", step).permutation(world_size), max(1, world_size // size)
    return [sorted(order[first::num].tolist()) for first in range(num)]


def _outer_step(slow: Any, momentum: Any, mean: Any, rate: Any, decay: Any) -> tuple[Any, Any]:
    momentum = jax.tree.map(lambda delta, theta, phi: decay * delta + rate * (theta - phi), momentum, mean, slow)
    return add_change(slow, momentum), momentum


OUTER_STEP = Kernel("pull", lazy_jit(_outer_step))
