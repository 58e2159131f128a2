"""The `Strategy` interface: one program per role, plus metadata for the scenario loader and the results."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from typing import Any

from psgdsim.base.errors import StrategyError, format_value
from psgdsim.base.parts.groups import check_groups
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.base.parts.settings import Count
from psgdsim.base.user_code.sources import is_built_in
from psgdsim.codecs.base import Codec
from psgdsim.core.copying_node import CopyingNode
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.strategies.capabilities import Engines, Models, Needs, Recovery, Steps, Updates
from psgdsim.strategies.other_names import STRATEGY_ALIASES

Program = Callable[[Node, Task], Coroutine[Any, Any, None]]
"""The program of one role: an `async def` that takes a node and a task."""

StepRow = dict[str, Any]


def _no_check(_world_size: int, _codec: Codec) -> None:
    """Accept any setting."""


def _no_note(_task: Task, _world_size: int) -> str:
    """Return an empty note."""
    return ""


def _no_choice(_world_size: int, _codec: Codec) -> Mapping[str, Any]:
    """Leave all parameters unchanged."""
    return {}


def _no_summary(_world_size: int, _rows: Sequence[StepRow]) -> dict[str, Any]:
    """Add nothing to the summary."""
    return {}


def _guard_program(program: Program) -> Program:
    """Wrap a program so that it always returns a coroutine, even if it raises or is not an `async def`.

    A user's program also gets a node that copies arrays. A program that starts another must use this wrapper.
    """
    function: Callable[..., Any] = program
    needs_copies = not is_built_in(getattr(program, "program", program))  # `Symmetric` only marks its program

    def start(node: Node, task: Task, *args: Any) -> Coroutine[Any, Any, None]:
        if needs_copies and type(node) is not CopyingNode:
            node = CopyingNode(node, task.first_step, _foreign_ids(node, task), task.draws)
        try:
            coroutine = function(node, task, *args)
        except Exception as error:
            return _raise_async(error)
        if isinstance(coroutine, Coroutine):
            return coroutine
        name = getattr(program, "__qualname__", format_value(program))
        return _raise_async(
            StrategyError(f"a strategy's program must be an `async def`; {name} returned {format_value(coroutine)}")
        )

    return start


def _foreign_ids(node: Node, task: Task) -> list[range]:
    """Return the ids of the samples at other sites; streams and renumbered ranks are not checked here."""
    if type(task) is not Task or not task.dataset.sites or task.dataset.has_batches or type(node.rank) is not int:
        return []
    sites = task.dataset.sites
    own = sites[node.rank].train_ids if node.rank < len(sites) else range(0)
    return [range(own.start), range(own.stop, sites[-1].train_ids.stop)]


async def _raise_async(error: Exception) -> None:
    raise error


@dataclass(frozen=True)
class Strategy:
    """A distributed training algorithm: the programs of the ranks, and the declared capabilities.

    Args:
        worker: the program of ranks 0 .. world_size - 1.
        check: `(world_size, codec)`; raises a `ValueError` that says what to change if either is unsupported.
        server: the program of the servers, whose ranks follow the workers' ranks; None without servers.
        num_servers: number of servers.
        is_lock_step: whether all ranks end every step together with `Node.checkpoint`. If not, ranks run freely. The
            servers then count the run's steps, or all workers if there are none: each calls `checkpoint` after its own
            steps. Other workers call `Node.end_step`, and continue until a server tells them to stop. A server's step
            uses as many samples as one step of all workers.
        check_task: `(task, world_size)`; raises a `ValueError` if the model or the data does not fit. Called
            before the run, and by `psgdsim check`.
        describe: `(task, world_size)` -> a note to show before the run; empty for none.
        choose: `(world_size, codec)` -> values for the parameters that the scenario left at `auto`, by name.
        summarize: `(world_size, step rows of all ranks)` -> entries for `summary.json`. The function may rely only on
            the last row of each rank, because `trace: off` keeps no others.
        steps: the period, and how a step uses the data; see `Steps`.
        models: the models that the ranks hold; see `Models`.
        updates: the updates that the workers send; see `Updates`.
        recovery: the response to a lost worker; see `Recovery`.
        needs: the requirements on the scenario; see `Needs`.
        engines: the faster engines that may simulate the strategy; see `Engines`.

    Raises:
        ValueError: there is a `server` but no `num_servers`, or the reverse.
    """

    worker: Program
    check: Callable[[int, Codec], None] = _no_check
    _: KW_ONLY
    server: Program | None = None
    num_servers: int = 0
    is_lock_step: bool = True
    check_task: Callable[[Task, int], None] | None = None
    describe: Callable[[Task, int], str] = _no_note
    choose: Callable[[int, Codec], Mapping[str, Any]] = _no_choice
    summarize: Callable[[int, Sequence[StepRow]], dict[str, Any]] = _no_summary
    steps: Steps = Steps()
    models: Models = Models()
    updates: Updates = Updates()
    recovery: Recovery = Recovery()
    needs: Needs = Needs()
    engines: Engines = Engines()

    def __post_init__(self) -> None:
        check_groups(self)
        if (self.server is not None) != (self.num_servers > 0):
            expected = "0 without a server program" if self.server is None else "at least 1 with a server program"
            raise ValueError(f"num_servers: expected {expected}; got {self.num_servers}")

    def program(self, rank: int, world_size: int) -> Program:
        """Return the program of a rank.

        An error in starting the program is raised when the program runs, like any other error.
        """
        return _guard_program(self.worker if self.server is None or rank < world_size else self.server)

    def counting_ranks(self, world_size: int) -> range:
        """Return the ranks that count a run's steps, by ending each step with `Node.checkpoint`."""
        first = 0 if self.is_lock_step or not self.num_servers else world_size
        return range(first, world_size + self.num_servers)

    def replicas(self, world_size: int) -> range:
        """Return the ranks that must end with identical parameters: counting ranks with the whole model."""
        ranks = self.counting_ranks(world_size) if self.models.is_replicated else range(0)
        return ranks[:world_size] if self.models.is_sharded else ranks

    def staleness(self, counts: Mapping[int | float, int]) -> dict[str, Any]:
        """Return staleness statistics, with a histogram unless the ranks run in lock step.

        Args:
            counts: the number of worker steps for each staleness value.
        """
        total = sum(value * count for value, count in sorted(counts.items()))
        summary = {"mean": total / max(1, sum(counts.values())), "max": max(counts, default=0)}
        if self.is_lock_step:
            return summary
        return {**summary, "histogram": {str(value): count for value, count in sorted(counts.items())}}


def with_accumulation(strategy: Strategy, accumulation: Count = 1) -> Strategy:
    """Apply the key `accumulation`, which every strategy has.

    Args:
        strategy: the product of a factory.
        accumulation: number of micro-batches that each batch is computed in, one after the other. Needs less memory
            for activations, and takes the same simulated time. `batch_size` counts the samples of all micro-batches.
    """
    return with_micro_batches(strategy, accumulation, "accumulation")


def with_micro_batches(strategy: Strategy, num: int, key: str) -> Strategy:
    """Return a strategy whose task computes each batch in `num` micro-batches; errors name the strategy's `key`."""
    if num == 1:
        return strategy

    def check_task(task: Task, world_size: int) -> None:
        if strategy.check_task is not None:
            strategy.check_task(task, world_size)
        largest = [max(sizes, default=0) for sizes in strategy.steps.batches(task, world_size)]
        rows = (max if strategy.steps.has_epochs else min)(largest)  # epochs have short batches anyway
        if 0 < rows < num:
            raise ValueError(
                f"strategy.{key}: expected at most as many micro-batches as rank {largest.index(rows)} has samples "
                f"per step, {rows}; got {num}"
            )

    return replace(strategy, check_task=check_task, steps=replace(strategy.steps, accumulation=num))


strategies = PartRegistry("strategy", product=Strategy, finish=with_accumulation, names=STRATEGY_ALIASES)
register_strategy = strategies.register
