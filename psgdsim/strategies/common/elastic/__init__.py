"""Make a synchronous strategy survive lost workers, and admit new ones; `core.views` describes the protocol.

The strategy's program needs no change. It runs once per view, on a node whose world is the members of that view
(`view`), and continues from the state that it last passed to `Node.checkpoint`, as if it were resumed. `state`
carries that state into the next view, and packs it for a worker that joins.

Read `worker` first, for the loop over views.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Annotated, Any

from pydantic import Field

from psgdsim.base.user_code.origins import remembers_call
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.core.views.groups import RankGroups
from psgdsim.core.views.rules import Elasticity
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.common.elastic.grouped import GroupedWorker
from psgdsim.strategies.common.elastic.state import RESET as RESET
from psgdsim.strategies.common.elastic.worker import ElasticOptions, ElasticWorker
from psgdsim.strategies.common.peer_loss import OnPeerLoss
from psgdsim.strategies.symmetric import inherit_symmetry

MinWorkers = Annotated[int, Field(ge=1)]


@remembers_call
def elastic(
    strategy: Strategy,
    on_peer_loss: OnPeerLoss = "drop",
    min_workers: int = 1,
    *,
    is_local: Callable[[Task, int], bool] = lambda _task, _step: False,
    shared: Callable[[Any], Any] = lambda state: state,
    keeps_feedback: bool = False,
    private: Callable[[Any, Any], Any] | None = None,
) -> Strategy:
    """Return a strategy whose workers may leave and join.

    `RESET` below is `psgdsim.strategies.RESET`.

    Args:
        strategy: a strategy in lock step without servers. The program must work with any number of workers up to
            `world_size`, use one block of samples per worker, and support `Node.restore`. With `Recovery.group`, the
            program gets whole groups, or a single rank in the warm-up of a real run.
        on_peer_loss: `fail` leaves the programs unchanged; `drop` continues without a lost worker; `wait` pauses
            until the worker is back.
        min_workers: training pauses while there are fewer workers; each rank of a whole group counts.
        is_local: `(task, step)` -> whether the program waits for no message in that step. Such a step needs no vote,
            so it is no barrier, and no worker joins after it.
        shared: `(state)` -> the state with `RESET` for each part that depends on the members, such as a codec's.
            `RESET` parts start afresh when the members change, and are not copied. The function must accept its own
            result.
        keeps_feedback: whether workers that stay keep their error feedback in the `RESET` parts, and whatever else a
            codec declares with `carry_over`. The residuals of a codec's `Reduction` survive a join, but no loss; a
            program that sums with one must declare `Updates(is_summed=True)`.
        private: `(initial, own)` -> the initial state with further values that a remaining worker keeps in the `RESET`
            parts, given the worker's state before the change.

    Raises:
        ValueError: the strategy or `min_workers` does not fit.
    """
    if on_peer_loss == "fail":
        if min_workers > 1:
            raise ValueError(f"min_workers: expected on_peer_loss drop or wait beside it; got {min_workers} with fail")
        reason = f"{strategy.recovery.needs_all}, unless on_peer_loss is 'drop' or 'wait'"
        return replace(strategy, recovery=replace(strategy.recovery, needs_all=reason))
    if strategy.num_servers or not strategy.is_lock_step:
        raise ValueError("on_peer_loss: expected a strategy in lock step without servers")
    if strategy.updates.is_postprocessed:
        raise ValueError("on_peer_loss: expected postprocessed(elastic(...)), not the other way round")
    plan = ElasticOptions(strategy, is_local, shared, keeps_feedback, private)
    groups = _membership_groups(strategy)
    worker_type = ElasticWorker if groups.size == 1 else GroupedWorker

    async def worker(node: Node, task: Task) -> None:
        await worker_type(node, task, plan).run()

    def check(world_size: int, codec: Codec) -> None:
        strategy.check(world_size, codec)
        if world_size % groups.size:
            raise ValueError(f"world_size: expected whole groups of {groups.size} ranks; got {world_size}")
        if min_workers > world_size:
            raise ValueError(f"min_workers: expected at most world_size ({world_size}); got {min_workers}")
        if (num_blocks := strategy.steps.num_blocks(world_size)) != world_size:
            raise ValueError(f"on_peer_loss: expected one block of samples per worker; got {num_blocks} blocks")

    elasticity = Elasticity(min_workers, waits=on_peer_loss == "wait", groups=groups)
    recovery = replace(strategy.recovery, elasticity=elasticity, survives_loss=True, is_local=is_local)
    steps = replace(strategy.steps, depends_on_time=True)
    needs = replace(strategy.needs, idle_keys={**strategy.needs.idle_keys, **_ineffective_keys(elasticity)})
    program = inherit_symmetry(strategy.worker, worker)
    return replace(strategy, worker=program, check=check, recovery=recovery, steps=steps, needs=needs)


def _ineffective_keys(elasticity: Elasticity) -> dict[str, str]:
    if elasticity.waits:
        return {"min_workers": "with on_peer_loss: wait, which needs all workers"}
    if 1 < elasticity.min_workers <= elasticity.groups.size:
        return {"min_workers": f"up to the size of a group, {elasticity.groups.size}, because it counts ranks"}
    return {}


def _membership_groups(strategy: Strategy) -> RankGroups:
    """Return the groups that leave and join together; raise `ValueError` if a group is always all ranks."""
    shard = strategy.models.shard
    if shard is None:
        return RankGroups(strategy.recovery.group)
    if shard.group is None:
        raise ValueError(
            "on_peer_loss: expected fail, or a shard.group: one model over all ranks has no second copy of a lost "
            "shard; with checkpoint, the run restarts instead"
        )
    return RankGroups(max(shard.group, strategy.recovery.group))


def check_elastic_settings(on_peer_loss: OnPeerLoss, **settings: bool) -> None:
    """Raise `ValueError` if a setting that needs all workers is used, and the strategy is to survive a loss."""
    for name, is_used in settings.items():
        if is_used and on_peer_loss != "fail":
            raise ValueError(f"on_peer_loss: expected fail with {name}, which needs all workers; got {on_peer_loss}")
