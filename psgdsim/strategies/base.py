"""The `Strategy` interface: one program per role, plus metadata for the scenario loader and the results."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from psgdsim.base.errors import StrategyError, shown
from psgdsim.base.registry import Family
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.core.views.rules import Elasticity
from psgdsim.strategies.async_updates import AsTheyCome

Program = Callable[[Node, Task], Coroutine[Any, Any, None]]
"""The program of one role: an `async def` that takes a node and a task."""

Row = dict[str, Any]


def _accept(_world_size: int, _codec: Codec) -> None:
    """Accept any setting."""


def _no_choice(_world_size: int, _codec: Codec) -> Mapping[str, Any]:
    """Leave all parameters as they are."""
    return {}


def _no_summary(_world_size: int, _rows: Sequence[Row]) -> dict[str, Any]:
    """Add nothing to the summary."""
    return {}


def _guarded(program: Program) -> Program:
    """Wrap a program so that it always returns a coroutine, even if it raises or is not an `async def`."""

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
    """A distributed training algorithm.

    Args:
        worker: the program of ranks 0 .. world_size - 1.
        check: `(world_size, codec)`; raises a `ValueError` that says what to change if either is unsupported.
        num_blocks: `(world_size) -> int`, the number of blocks that the samples of a step are divided into.
        summarize: `(world_size, step rows of all ranks)` -> entries for `summary.json`. It may rely only on the last
            row of each rank, because `trace: off` keeps no others.
        is_replicated: whether all leading ranks with the whole model end with the same parameters, bit for bit; the run
            fails if they do not.
        server: the program of the servers, whose ranks come after those of the workers; None without servers.
        num_servers: number of servers.
        is_lock_step: whether all ranks end every step together with `Node.checkpoint`. If not, ranks run freely: the
            servers lead, or all workers if there are none, and each leading rank calls `checkpoint` after its own
            steps; a worker that does not lead calls `Node.end_step`, and continues until a server tells it to stop. A
            server's step uses as many samples as one step of all workers.
        survives_loss: whether the programs continue without a lost worker.
        awaits_lost: whether they wait for a lost worker instead; the run fails if it does not come back.
        needs_all: the reason to show when losing a rank ends the run.
        is_sharded: whether each server has a part of the model, and only workers have all of it.
        is_bitwise: whether ranks must compute bit-identical results; simulations then always use `execution: exact`.
        is_spmd: whether all workers run the same operations on their own data. Control flow and peers must not depend
            on the rank, which may only be passed to `SampleOrder.ids`, `pick` or a kernel. A simulation may then run
            the program once for all workers (see `per_rank`). It detects a violation, but must then restart.
        has_epochs: whether each worker iterates over its own samples in batches, the last of which may be smaller.
            batch_size may then exceed the number of samples.
        as_they_come: set only if the programs do exactly what `AsTheyCome` describes. A simulation may then compute the
            result without running them.
        evaluates_average: whether `checkpoint` receives the result of `Task.evaluated`, as schedule-free optimizers
            need.
        needs_sgd: whether the strategy keeps its own optimizer moments, so that the scenario's optimizer must be `sgd`.
        averages_state: whether model state, such as batch normalisation statistics, is exchanged with the parameters;
            otherwise it stays local. This suits programs that average models or fresh gradients and step with
            `Task.apply`. Other updates may make a variance negative.
        choose: `(world_size, codec)` -> values for the parameters that the scenario left at `auto`, by name.
        check_task: `(task, world_size)`; raises a `ValueError` if the model or the data does not fit. It is called
            before the run, and by `psgdsim check`.
        needs_values: whether the programs branch on numbers (`Node.read`), which the model `sized` does not have.
        needs_stages: whether gradients are computed stage by stage, which rules out dropout and model state.
        needs_plain_ring: whether the time of its ring is known only when no two messages share a link.
        needs_matrices: whether it compresses vectors much less than matrices.
        is_falsifiable: whether workers pass their updates to the scenario's codec, where a byzantine fault changes
            them.
        is_summed: whether payloads are summed in transit, as in a ring, instead of being decoded one by one.
        is_weighted: whether an update is a mean of the same step over workers, weighted by their samples.
        has_feedback: whether values that the scenario's codec drops are included in a later update even without error
            feedback.
        has_downlink_feedback: the same for a codec among the strategy's own parameters.
        sends_models: whether the codec gets parameters instead of gradients or changes.
        takes_signed_steps: whether each parameter moves by about the learning rate per step, as with Adam.
        seed_offsets: `(world_size)` -> the first argument of `Task.init` for each model that is trained, so that the
            initial models can be evaluated.
        is_attackable: whether the server's program takes a third argument, the `Attackers`, and forges their updates
            with an `Aggregator`.
        depends_on_time: whether times can change the values in a run without faults, as through the order of arrivals
            or a timeout. If not, a sweep trains once for all networks and compute times.
        elasticity: set by `elastic`, whose programs consult a coordinator about the members.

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
    choose: Callable[[int, Codec], Mapping[str, Any]] = _no_choice
    check_task: Callable[[Task, int], None] | None = None
    needs_values: bool = False
    needs_stages: bool = False
    needs_plain_ring: bool = False
    needs_matrices: bool = False
    is_falsifiable: bool = True
    is_summed: bool = False
    is_weighted: bool = True
    has_feedback: bool = False
    has_downlink_feedback: bool = True
    sends_models: bool = False
    takes_signed_steps: bool = False
    seed_offsets: Callable[[int], Sequence[int]] = lambda _world_size: (0,)
    is_attackable: bool = False
    depends_on_time: bool = True
    elasticity: Elasticity | None = None

    def __post_init__(self) -> None:
        if (self.server is not None) != (self.num_servers > 0):
            expected = "0 without a server program" if self.server is None else "at least 1 with a server program"
            raise ValueError(f"num_servers: expected {expected}; got {self.num_servers}")

    def program(self, rank: int, world_size: int) -> Program:
        """Return the program of a rank.

        An error in starting the program is raised when it runs, like any other error.
        """
        return _guarded(self.worker if self.server is None or rank < world_size else self.server)

    def leaders(self, world_size: int) -> range:
        """Return the ranks that lead a run: those that end their steps with `Node.checkpoint`."""
        first = 0 if self.is_lock_step or not self.num_servers else world_size
        return range(first, world_size + self.num_servers)

    def replicas(self, world_size: int) -> range:
        """Return the ranks that must end with identical parameters: the leaders that hold the whole model."""
        leaders = self.leaders(world_size) if self.is_replicated else range(0)
        return leaders[:world_size] if self.is_sharded else leaders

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


strategies = Family("strategy", product=Strategy)
register_strategy = strategies.register
