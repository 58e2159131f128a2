"""Check that a user's `Symmetric` program makes the same calls on other ranks as on rank 0."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Coroutine, Sequence
from typing import Any, Final, NamedTuple, NoReturn

from psgdsim.base import rng
from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.lazy import jax
from psgdsim.base.output.log import logger
from psgdsim.base.types import Params, Payload, PyTree
from psgdsim.core.fast_paths import CollectivePattern, CollectiveSpec
from psgdsim.core.node import ANY, Job, Kernel, Message, Node, snapshot
from psgdsim.core.views.protocol import MembershipRequest
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.group_clock.cluster import GroupClockCluster
from psgdsim.sim.group_clock.costs.cache import CostCache, ScatteredPart
from psgdsim.sim.group_clock.kernel_shapes import result_shapes
from psgdsim.sim.node.lock_step import answer_without_losses
from psgdsim.sim.ranks.coroutines import CoroutineRunner, SimJob, gather, wait
from psgdsim.sim.values.shapes import BlankValue
from psgdsim.strategies.symmetric import Symmetric

# ruff: noqa: ARG002 - `Node` defines the arguments

MAX_CALLS: Final = 10_000
"""The most calls of a rank that are compared."""

MAX_SAMPLED_RANKS: Final = 64
"""The most ranks whose first round is compared, besides the three that are compared in all rounds."""


def check_symmetry(cluster: GroupClockCluster, costs: CostCache) -> None:
    """Raise `EngineNotApplicable` if a compared rank calls anything else than rank 0."""
    program = cluster.experiment.strategy.worker
    num = cluster.experiment.world_size
    if not isinstance(program, Symmetric) or program.is_built_in or num == 1:
        return
    in_full = {1, num // 2, num - 1}
    sampled = rng.stream(cluster.experiment.scenario.seed, "symmetry").permutation(num)[:MAX_SAMPLED_RANKS].tolist()
    _compare(cluster, costs, in_full, math.inf)
    _compare(cluster, costs, {*sampled} - {0, *in_full}, cluster.experiment.strategy.steps.period)


def _compare(cluster: GroupClockCluster, costs: CostCache, ranks: set[int], last_step: float) -> None:
    first = _DryRunNode(cluster, costs, 0, last_step, None)
    first.run()
    for rank in sorted(ranks):
        _DryRunNode(cluster, costs, rank, last_step, first.calls).run()


class _RecordedCall(NamedTuple):
    """A call's description; for a collective also the group layout, the relevant arrays, and the result."""

    text: str
    layout: Any = None
    arrays: list[Any] | None = None
    result: Payload = None

    def matches(self, other: _RecordedCall) -> bool:
        if (self.text, self.layout) != (other.text, other.layout):
            return False
        if self.arrays is None or other.arrays is None:
            return True
        return len(self.arrays) == len(other.arrays) and all(map(_shapes_match, self.arrays, other.arrays))

    def __str__(self) -> str:
        shapes = [f"{array.dtype}{list(array.shape)}" for array in self.arrays or ()]
        return f"{self.text} with {', '.join(shapes)}" if shapes else self.text


def _shapes_match(first: Any, second: Any) -> bool:
    """Return whether two arrays match like parts of a vector, whose lengths may differ by 1."""
    if (first.dtype, first.shape[1:], len(first.shape)) != (second.dtype, second.shape[1:], len(second.shape)):
        return False
    return not first.shape or abs(first.shape[0] - second.shape[0]) <= 1


class _DryRunEnded(BaseException):
    """The signal that ends a program with no further calls to compare."""


class _DryRunNode(Node):
    """One rank without peers, on which only sleeps take time. Calls are compared with `expected`."""

    num_servers = 0
    fuses_steps = False

    def __init__(
        self,
        cluster: GroupClockCluster,
        costs: CostCache,
        rank: int,
        last_step: float,
        expected: Sequence[_RecordedCall] | None,
    ) -> None:
        self.rank = rank
        self.world_size = cluster.experiment.world_size
        self.calls: list[_RecordedCall] = []
        self._cluster = cluster
        self._costs = costs
        self._last_step = last_step
        self._expected = expected
        self._has_ended = False
        self._difference = ""
        self._env = VirtualClock()
        self._jobs: dict[SimJob, None] = {}

    def run(self) -> None:
        """Run this rank's program up to the last step; raise `EngineNotApplicable` at an unexpected call."""
        experiment = self._cluster.experiment
        coroutine = experiment.strategy.program(self.rank, self.world_size)(self, experiment.clock_task)
        programs: list[CoroutineRunner | SimJob] = []
        with contextlib.suppress(_DryRunEnded):
            programs.append(running := CoroutineRunner(self._env, coroutine, lambda _: None))
            while not running.is_done and self._env.peek() < math.inf:
                self._env.step()
            self._on_program_end(running.error)
        for program in [*programs, *self._jobs]:
            with contextlib.suppress(_DryRunEnded):  # its `finally` blocks may make further calls
                program.cancel()
        if self._difference:
            logger.info(f"the strategy is not Symmetric, so every rank runs its program: {self._difference}")
            raise EngineNotApplicable(f"strategy ({self._difference})")

    def _record_call(self, call: _RecordedCall) -> _RecordedCall:
        """Record a call, compare it with the corresponding call of rank 0, and return rank 0's call."""
        number = len(self.calls)
        if self._has_ended or number == MAX_CALLS:
            raise _DryRunEnded
        self.calls.append(call)
        expected = call if self._expected is None else self._expected[number]
        if not call.matches(expected):
            self._difference = f"its call {number + 1} is {expected} on rank 0, but {call} on rank {self.rank}"
            self._has_ended = True
            raise _DryRunEnded
        return expected

    def _record_and_stop(self, text: str) -> NoReturn:
        self._record_call(_RecordedCall(text))
        self._has_ended = True
        raise _DryRunEnded

    def _on_program_end(self, error: BaseException | None) -> NoReturn:
        self._record_and_stop("the end of the program" if error is None else f"the error {type(error).__name__}")

    @property
    def now(self) -> float:
        return float(self._env.now)

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        text = f"kernel {kernel.name!r}"
        if kernel.rows is not None and (share := self._cluster.gradient_times.batch_shares[self.rank]):
            text += f" for {kernel.rows(*arguments) / share:.0f} samples"  # in the terms of rank 0's batch
        self._record_call(_RecordedCall(text))
        return result_shapes(self._cluster.shapes, kernel, arguments)

    async def read(self, value: PyTree) -> Any:
        return self._cluster.shapes.read(value)

    async def sleep(self, seconds: float) -> None:
        self._record_call(_RecordedCall(f"a sleep of {float(seconds)} s"))
        await wait(self._env.timeout(seconds))

    async def shortcut(self, exchange: CollectiveSpec, value: Payload, tag: str) -> Any:
        ranks = exchange.ranks
        text = f"{exchange.pattern.name.lower()} of {len(ranks)} ranks"
        layout = exchange._replace(ranks=(ranks[1] - ranks[0], ranks[-1] - ranks[0]))
        is_ignored = exchange.pattern is CollectivePattern.BROADCAST and self.rank != ranks[0]
        arrays = None if is_ignored else [leaf for leaf in jax.tree.leaves(value) if hasattr(leaf, "dtype")]
        own_result = self._costs.result_shapes(exchange, value) if self.rank == 0 else None
        result = self._record_call(_RecordedCall(text, layout, arrays, own_result)).result
        is_scatter = exchange.pattern is CollectivePattern.RING_REDUCE_SCATTER
        if self.rank and is_scatter and isinstance(result, ScatteredPart):
            return BlankValue((int(result.lengths[self.rank]), *result.shape[1:]), result.dtype)
        return snapshot(result)

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        self._record_and_stop("a single message")

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        self._record_and_stop("a single message")

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        self._record_and_stop("a single message")

    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        try:
            return await gather(self._env, coroutines)
        except _DryRunEnded:
            for coroutine in coroutines:  # Python warns of those that have not begun
                coroutine.close()
            raise

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        return SimJob(self._env, coroutine, self._jobs, self._on_program_end)

    async def consult(self, request: MembershipRequest) -> Any:
        return await answer_without_losses(self._env, request, self.world_size)

    def record(self, **values: Any) -> None:
        pass

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        self._record_call(_RecordedCall(f"the end of step {step}"))
        return step < self._last_step

    def end_step(self, step: int, moment: Any = None) -> None:
        self._record_and_stop("end_step")
