"""What a strategy is: one program per role, plus what the scenario loader and the results need to know of it."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from psgdsim.codecs.base import Codec
from psgdsim.errors import StrategyError, shown
from psgdsim.node import Node
from psgdsim.registry import Family
from psgdsim.strategies.as_they_come import AsTheyCome
from psgdsim.task import Task

Program = Callable[[Node, Task], Coroutine[Any, Any, None]]
"""An `async def` over a node and a task: what one role does."""

Row = dict[str, Any]


def _accept(_world_size: int, _codec: Codec) -> None:
    """Accept any setting."""


def _no_summary(_world_size: int, _rows: Sequence[Row]) -> dict[str, Any]:
    """Add nothing to the summary."""
    return {}


def _guarded(program: Program) -> Program:
    """Return a program that is a coroutine, whatever its author has written."""

    def start(node: Node, task: Task) -> Coroutine[Any, Any, None]:
        try:
            running = program(node, task)
        except Exception as error:
            return _fail(error)
        if isinstance(running, Coroutine):
            return running
        name = getattr(program, "__qualname__", shown(program))
        return _fail(StrategyError(f"a strategy's program must be an `async def`; {name} returned {shown(running)}"))

    return start


async def _fail(error: Exception) -> None:
    raise error


@dataclass(frozen=True)
class Strategy:
    """A way to train with many workers.

    Args:
        worker: the program of ranks 0 .. world_size - 1.
        check: `(world_size, codec)`; raises a `ValueError` that says what to change if they do not fit.
        num_blocks: `(world_size) -> int`, the number of blocks that the rows of a step are divided into.
        summarize: `(world_size, step rows of all ranks)` -> entries for `summary.json`; all that is certain to
            be there is the last row of each rank (`trace: off`), so nothing may depend on others.
        is_replicated: whether all leading ranks with the whole model end with the same parameters, bit for bit; the run
            fails if they do not.
        server: the program of the servers, whose ranks come after those of the workers; None without servers.
        num_servers: number of servers.
        is_lock_step: whether all ranks end every step together with `Node.checkpoint`. If not, ranks run freely: the
            servers lead, or all workers if there are none, and each leading rank calls `checkpoint` after its own
            steps; a worker that does not lead calls `Node.end_step`, and continues until a server tells it to stop. A
            server's step uses as many rows as one step of all workers.
        survives_loss: whether the programs continue without a lost worker.
        awaits_lost: whether they wait for a lost worker instead; the run fails if it does not come back.
        needs_all: the reason to show when losing a rank ends the run.
        is_sharded: whether each server has a part of the model, and only workers have all of it.
        is_bitwise: whether ranks must compute the same bits; simulations then always use `execution: exact`.
        is_spmd: whether all workers do the same, each with numbers of its own: what they do, and with whom, does not
            depend on their rank, which they only hand to `SampleOrder.ids`, `pick` or a kernel. Then a simulation may
            run their program once for all of them (see `per_rank`); it finds out by itself if that is not so, but then
            it has to begin anew.
        has_epochs: whether each worker goes through its rows by itself, in batches of which the last may be smaller;
            then batch_size may be more than there are.
        as_they_come: says that the programs do nothing but what this stands for, if that is so. Then a simulation may
            find out what comes of them without running them.
        evaluates_average: whether `checkpoint` gets what `Task.evaluated` returns, as schedule-free optimizers need it.
        needs_sgd: whether it keeps an optimizer's moments by itself, so that the scenario's must be `sgd`.
        averages_state: whether a model's state, such as the statistics of batch normalisation, travels with its
            parameters; otherwise it stays local. That suits programs that take means of models or of fresh gradients,
            and step with `Task.apply`: anything else may make a variance negative.

    Raises:
        ValueError: there is a `server` but no `num_servers`, or the reverse.
    """

    worker: Program
    check: Callable[[int, Codec], None] = _accept
    num_blocks: Callable[[int], int] = lambda world_size: world_size
    summarize: Callable[[int, Sequence[Row]], dict[str, Any]] = _no_summary
    is_replicated: bool = True
    server: Program | None = None
    num_servers: int = 0
    is_lock_step: bool = True
    survives_loss: bool = False
    awaits_lost: bool = False
    needs_all: str = "the others wait for what each of them sends"
    is_sharded: bool = False
    is_bitwise: bool = False
    is_spmd: bool = False
    has_epochs: bool = False
    as_they_come: AsTheyCome | None = None
    evaluates_average: bool = False
    needs_sgd: bool = False
    averages_state: bool = False

    def __post_init__(self) -> None:
        if (self.server is not None) != (self.num_servers > 0):
            expected = "0 without a server program" if self.server is None else "at least 1 with a server program"
            raise ValueError(f"num_servers: expected {expected}; got {self.num_servers}")

    def program(self, rank: int, world_size: int) -> Program:
        """Return what a rank runs.

        A program that cannot even be started fails once it runs, as every other that fails.
        """
        return _guarded(self.worker if self.server is None or rank < world_size else self.server)

    def leaders(self, world_size: int) -> range:
        """Return the ranks that lead a run: those that end their steps with `Node.checkpoint`."""
        first = 0 if self.is_lock_step or not self.num_servers else world_size
        return range(first, world_size + self.num_servers)

    def replicas(self, world_size: int) -> range:
        """Return the ranks that must end with the same parameters: those that lead and have the whole model, if any."""
        leaders = self.leaders(world_size) if self.is_replicated else range(0)
        return leaders[:world_size] if self.is_sharded else leaders

    def staleness(self, counts: Mapping[int | float, int]) -> dict[str, Any]:
        """Return how stale the workers' gradients were; where ranks run freely, also how many were by how much.

        Args:
            counts: how many of their steps were by how much.
        """
        total = sum(value * count for value, count in sorted(counts.items()))
        summary = {"mean": total / max(1, sum(counts.values())), "max": max(counts, default=0)}
        if self.is_lock_step:
            return summary
        return {**summary, "histogram": {str(value): count for value, count in sorted(counts.items())}}


strategies = Family("strategy", product=Strategy)
register_strategy = strategies.register
