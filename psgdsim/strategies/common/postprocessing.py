"""Give the workers of any strategy a modified task, for example with a hook on the updates."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial

from psgdsim.base.user_code.origins import remembers_call
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Node
from psgdsim.core.postprocessors import Postprocessor
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.common.averaging import can_sum_payloads


@remembers_call
def postprocessed(strategy: Strategy, postprocessor: Postprocessor, ranks: Collection[int] | None = None) -> Strategy:
    """Return a strategy whose workers change each update before the scenario's codec encodes it.

    An update is whatever a worker passes to `Task.encode`: a gradient, a model's change, or in gossip the parameters.
    The postprocessor takes no simulated time, but simulations then use the event-driven engine.

    The innermost of nested calls is applied first. The model is the `Postprocessor` of pfl-research (Granqvist et al.,
    arXiv 2404.06430).

    Args:
        strategy: a strategy whose workers pass their updates to the scenario's codec.
        postprocessor: the change.
        ranks: the workers that apply the postprocessor; None for all.

    Raises:
        ValueError: the postprocessor would not see everything that the workers send, or would see updates only in
            pieces.
    """
    is_valid = isinstance(strategy, Strategy) and isinstance(postprocessor, Postprocessor)
    if not (is_valid and isinstance(ranks, Collection | None)):
        got = ", ".join(type(value).__name__ for value in (strategy, postprocessor, ranks))
        raise ValueError(f"postprocessed: expected a Strategy, a Postprocessor, and a list of ranks or None; got {got}")
    updates, prefix = strategy.updates, f"the postprocessor {postprocessor.name!r} needs"
    if not updates.is_encoded:
        raise ValueError(f"{prefix} a strategy that passes its updates to the scenario's codec, such as all_reduce")
    if updates.sends_state:
        raise ValueError(f"{prefix} workers that send only their updates, without control variates or buffers")
    if updates.is_in_pieces and not postprocessor.is_elementwise:
        raise ValueError(f"{prefix} whole updates, without buckets, fragments or several servers; or is_elementwise")

    def check(world_size: int, codec: Codec) -> None:
        strategy.check(world_size, codec)
        if updates.is_summed and can_sum_payloads(codec, world_size) and not codec.is_summable:
            raise ValueError(
                f"{prefix} algorithm 'broadcast' with this codec, which all ranks compute together otherwise"
            )
        if invalid := sorted(rank for rank in ranks or () if not 0 <= rank < world_size):
            raise ValueError(f"ranks: expected workers, 0 to {world_size - 1}; got {invalid[0]}")

    hooked = with_changed_task(strategy, partial(with_postprocessor, postprocessor), ranks)
    return replace(hooked, check=check, updates=replace(updates, is_postprocessed=True))


def with_postprocessor(postprocessor: Postprocessor, task: Task) -> Task:
    """Return a task that applies a postprocessor before the existing postprocessors."""
    return task.derived(postprocessors=(postprocessor, *task.postprocessors))


def with_changed_task(strategy: Strategy, change: Callable[[Task], Task], ranks: Collection[int] | None) -> Strategy:
    """Return a strategy in which the given workers (None: all) get a changed task."""

    async def worker(node: Node, task: Task) -> None:
        program = strategy.program(node.rank, node.world_size)
        await program(node, change(task) if ranks is None or node.rank in ranks else task)

    return replace(strategy, worker=worker)
