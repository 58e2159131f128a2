"""Give the workers of any strategy a changed task, such as one with a hook on their updates."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace

from psgdsim.codecs.base import Codec
from psgdsim.core.node import Node
from psgdsim.core.postprocessors import Postprocessor
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.capabilities import Engines


def postprocessed(strategy: Strategy, postprocessor: Postprocessor, ranks: Collection[int] | None = None) -> Strategy:
    """Return a strategy whose workers change each update before the scenario's codec encodes it.

    The innermost of nested calls is applied first. The model is the `Postprocessor` of pfl-research (Granqvist et al.,
    arXiv 2404.06430).

    Args:
        strategy: a strategy whose workers pass their updates to the scenario's codec.
        postprocessor: the change.
        ranks: the workers that make it; None for all.

    Raises:
        ValueError: the strategy sends its updates another way, so that they would stay unchanged.
    """
    if not strategy.is_falsifiable:
        raise ValueError(
            f"the postprocessor {postprocessor.name!r} needs a strategy that passes its updates to the scenario's "
            "codec, such as all_reduce, parameter_server, local_sgd or fedavg"
        )

    def check(world_size: int, codec: Codec) -> None:
        strategy.check(world_size, codec)
        if strategy.is_summed and codec.reduction is not None and not codec.is_summable:
            raise ValueError(
                f"the postprocessor {postprocessor.name!r} needs algorithm 'broadcast' with this codec, which all "
                "ranks compute together otherwise"
            )
        if beyond := sorted(rank for rank in ranks or () if not 0 <= rank < world_size):
            raise ValueError(f"ranks: expected workers, 0 to {world_size - 1}; got {beyond[0]}")

    def hooked(task: Task) -> Task:
        return task.derived(postprocessors=(postprocessor, *task.postprocessors))

    return replace(with_task(strategy, hooked, ranks), check=check)


def with_task(strategy: Strategy, change: Callable[[Task], Task], ranks: Collection[int] | None) -> Strategy:
    """Return a strategy in which these workers (None: all) get a changed task."""

    async def worker(node: Node, task: Task) -> None:
        program = strategy.program(node.rank, node.world_size)
        await program(node, change(task) if ranks is None or node.rank in ranks else task)

    return replace(strategy, worker=worker, engines=Engines())
