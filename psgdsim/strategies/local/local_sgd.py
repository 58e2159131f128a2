"""Local SGD: workers train independently and average their models periodically."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, replace
from typing import Annotated, Any, Literal, NamedTuple, Protocol

from pydantic import Field

from psgdsim.base.arrays.trees import is_float
from psgdsim.base.lazy import jax
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.types import Array, Params, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.models.base import split_state
from psgdsim.strategies.base import Program, Strategy, register_strategy
from psgdsim.strategies.capabilities import Engines, Models, Shard, Steps
from psgdsim.strategies.common.averaging import AllReduceAlgorithm, Averager, Reducer
from psgdsim.strategies.common.elastic import RESET, MinWorkers, elastic
from psgdsim.strategies.common.gradients import local_gradient
from psgdsim.strategies.common.local_step import local_step
from psgdsim.strategies.common.ops import ADD_CHANGE, DIFFERENCE, add_change
from psgdsim.strategies.common.own_rounds import OwnRounds
from psgdsim.strategies.common.parameters import Channels, GroupSize, Period, RingChunk, Segments
from psgdsim.strategies.common.peer_loss import OnPeerLoss
from psgdsim.strategies.common.state import Stateful, describe_mismatch, saved_as
from psgdsim.strategies.local.islands import with_islands
from psgdsim.strategies.symmetric import Symmetric

BufferPolicy = Literal["maintain", "reset", "average"]


class SyncedState(NamedTuple):
    """The state that all workers share at the end of a round.

    Attributes:
        start: the parameters from which the next round starts.
        model: the parameters of the trained model.
        outer_state: the outer optimizer's state; None before the first outer step.
    """

    start: Any
    model: Params
    outer_state: Any


OuterStep = Callable[[Node, Task, TrainState, SyncedState, Any], Coroutine[Any, Any, SyncedState]]
"""`(node, task, state, before, change)` -> the shared state for the next round.

`state` is the worker's state after its local steps, `before` is the shared state at the start of the round, and
`change` is the mean of w_i - before.start over the workers.
"""

InnerStep = Callable[[Node, Task, TrainState, Array, int], Coroutine[Any, Any, tuple[Any, TrainState]]]
"""`(node, task, state, ids, step)` -> the loss, and a worker's state after a local step."""


class AveragerFactory(Protocol):
    """A method of averaging over all workers, such as a `Reducer`."""

    async def start(self, node: Node, task: Task, like: PyTree, /, *, name: str = ...) -> Averager:
        """Create an averager for pytrees shaped like `like`, with `name` as the prefix of the message tags."""


@dataclass(frozen=True)
class LocalRounds:
    """The rounds of local SGD: the period, the local step, and the method of averaging.

    Args:
        period: local steps per round.
        buffers: how the optimizer state is treated at the end of a round.
        reducer: averages the workers' changes.
        post_local: steps of synchronous SGD before the first round.
        inner: the local step.
        inner_periods: the numbers of steps after which `inner` itself averages over all workers.
    """

    period: int
    buffers: BufferPolicy
    reducer: AveragerFactory
    post_local: int = 0
    inner: InnerStep = local_step
    inner_periods: tuple[int, ...] = ()

    def ends_round(self, step: int, last_step: float) -> bool:
        """Whether a round ends with this step; the last round may be shorter."""
        return (step - self.post_local) % self.period == 0 or step == last_step

    def changes_model(self, _task: Task, _world_size: int, step: int) -> bool:
        """Return `Steps.changes_model`."""
        return step <= self.post_local or (step - self.post_local) % self.period == 0

    @property
    def between_steps(self) -> str | None:
        """The action on single steps that rules out a model with `train=`, for `Steps.between_steps`."""
        actions = {
            "averages between the steps of a round": self.inner is not local_step,
            "begins with synchronous steps (post_local)": self.post_local > 0,
            "averages the optimizer's moments (buffers: average)": self.buffers == "average",
        }
        return next((action for action, holds in actions.items() if holds), None)

    def program(self, outer: OuterStep) -> Program:
        """Return the program of a worker, in which `outer` applies the mean change of a round."""

        async def worker(node: Node, task: Task) -> None:
            await _LocalSgdWorker(node, task, self, outer).run()

        return Symmetric(worker)

    def make_elastic(
        self,
        strategy: Strategy,
        on_peer_loss: OnPeerLoss,
        min_workers: int,
        private: Callable[[Any, Any], Any] | None = None,
    ) -> Strategy:
        """Return a strategy with these rounds whose workers may leave and join, with a vote at each average."""

        def is_local(task: Task, step: int) -> bool:
            if any(step % period == 0 for period in self.inner_periods):
                return False
            return step > self.post_local and not self.ends_round(step, task.schedule.last_step)

        def shared(state: Any) -> Any:
            return state | dict.fromkeys(("fresh_opt_state", "average", "average_gradients"), RESET)

        def invariant(states: Sequence[Any]) -> str | None:
            return describe_mismatch(
                "outer states or starts of the round", ((state["synced"], state["base"]) for state in states)
            )

        strategy = replace(strategy, recovery=replace(strategy.recovery, invariant=invariant))
        strategy = replace(strategy, steps=replace(strategy.steps, between_steps=self.between_steps))
        strategy = replace(strategy, updates=replace(strategy.updates, weighting="mean"))
        if self.inner is local_step:
            strategy = replace(strategy, steps=replace(strategy.steps, repeats_from=self.post_local + 1))
        if self.buffers == "average":
            strategy = replace(strategy, updates=replace(strategy.updates, sends_state=True))
        return elastic(
            strategy, on_peer_loss, min_workers, is_local=is_local, shared=shared, keeps_feedback=True, private=private
        )


async def mean_outer_step(
    node: Node, _task: Task, _state: TrainState, before: SyncedState, change: PyTree
) -> SyncedState:
    """Continue from the mean of the workers' models."""
    params = await node.compute(ADD_CHANGE, before.start, change)
    return SyncedState(params, params, None)


@register_strategy("local_sgd")
@also_called(
    "local periodic_averaging model_averaging", {"k": "period", "warmup_steps start_localSGD_iter": "post_local"}
)
def local_sgd(
    period: Period = 8,
    post_local: Annotated[int, Field(ge=0)] = 0,
    buffers: BufferPolicy = "maintain",
    algorithm: AllReduceAlgorithm = "auto",
    group_size: GroupSize | None = None,
    segments: Segments | None = None,
    *,
    channels: Channels | None = None,
    chunk: RingChunk | None = None,
    shard: Shard | None = None,
    on_peer_loss: OnPeerLoss = "fail",
    min_workers: MinWorkers = 1,
) -> Strategy:
    """Train locally, and average the models of all workers every few steps: local SGD.

    After H steps `w_i <- w_i - eta g_i(w_i)`, the workers exchange their changes w_j - w, encoded, and set `w_i <- w +
    sum_j (samples_j / samples) (w_j - w)`, with w the last average. Evaluation uses the last average. The last step of
    a run always ends a round, also if `max_time` ends the run. H = 1 is synchronous SGD.

    Bytes per step: 1/H of the bytes of `all_reduce` with the same algorithm, so 2 (N-1) m / H for a ring.

    Source: Stich, ICLR 2019 (arXiv 1805.09767); Lin et al., ICLR 2020 (arXiv 1808.07217), for `post_local`.

    Args:
        period: local steps per round, H.
        post_local: steps of synchronous SGD before the first round (post-local SGD), during which all workers share one
            optimizer state.
        buffers: what happens to each worker's optimizer state (such as momentum) after a round: `maintain`, kept;
            `reset`, cleared; `average`, averaged like the model, which sends that many more bytes.
        algorithm: how changes are summed, as in `all_reduce`.
        group_size: ranks per group, for `hierarchical` and `leaders`.
        segments: segments per half, for `pipelined_tree`; 8 if null.
        channels: as in `all_reduce`.
        chunk: as in `all_reduce`.
        shard: as in `diloco`.
        on_peer_loss: as in `all_reduce`.
        min_workers: as in `all_reduce`.
    """
    reducer = Reducer(algorithm, group_size, segments).with_chunks(channels, chunk, is_sharded=shard is not None)
    rounds = LocalRounds(period, buffers, reducer, post_local)
    strategy = reducer.make_strategy(
        rounds.program(mean_outer_step),
        steps=Steps(period=period, changes_model=rounds.changes_model),
        engines=Engines(vectorized=True),
        models=Models(averages_state=True, has_own_copies=True),
    )
    return rounds.make_elastic(with_islands(strategy, shard, reducer.chunk), on_peer_loss, min_workers)


# --- the worker ---------------------------------------------------------------------------------------------------


class _LocalSgdWorker(Stateful):
    """The program of a worker."""

    saved_attributes = saved_as(
        state="_state",
        synced="_synced",
        base="_base",
        fresh_opt_state="_fresh",
        average="_average",
        average_gradients="_average_gradients",
    )

    def __init__(self, node: Node, task: Task, rounds: LocalRounds, outer: OuterStep) -> None:
        self._node, self._task = node, task
        self._rounds = rounds
        self._outer = outer
        self._blocks = task.blocks(node.world_size)
        self._own_rounds = None if task.model.own_round is None else OwnRounds(node, task)

    async def run(self) -> None:
        """Train until the run ends."""
        node, task = self._node, self._task
        self._state = await node.compute(task.init, 0, None)
        self._fresh = self._state.opt_state
        self._average_gradients = await self._rounds.reducer.start(node, task, self._state.params)
        await self._begin_rounds()
        self.snapshot = await node.restore(self.snapshot)
        for step in task.steps():
            await (self._step(step) if self._own_rounds is None else self._own_round_step(self._own_rounds, step))
            if not await node.checkpoint(step, [self._synced.model], self.snapshot):
                return

    async def _step(self, step: int) -> None:
        node, task = self._node, self._task
        rounds = self._rounds
        ids = self._blocks.ids(step, node.rank)
        if step <= rounds.post_local:
            loss, gradient = await local_gradient(node, task, self._state.params, ids, step)
            await self._synchronous_step(gradient, step)
        else:
            loss, self._state = await rounds.inner(node, task, self._state, ids, step)
            if rounds.ends_round(step, task.schedule.last_step) or await node.is_last(step):
                await self._end_round(step)
        node.record(loss=loss)

    async def _own_round_step(self, own_rounds: OwnRounds, step: int) -> None:
        self._state, is_end = await own_rounds.step(self._state, step, self._rounds.period)
        if is_end:
            await self._end_round(step)

    async def _synchronous_step(self, gradient: Params, step: int) -> None:
        """Make a step of synchronous SGD."""
        mean = await self._average_gradients(gradient, step)
        self._state = await self._node.compute(self._task.apply, self._state, mean)
        self._synced = SyncedState(self._state.params, self._state.params, None)
        if step == self._rounds.post_local:
            await self._begin_rounds()

    async def _begin_rounds(self) -> None:
        """Start the first round from the current model, which is the same on all workers."""
        self._synced = SyncedState(self._state.params, self._state.params, None)
        self._base = await self._values_to_average()
        self._average = await self._rounds.reducer.start(self._node, self._task, self._base, name="change")

    async def _end_round(self, step: int) -> None:
        """Average the workers' changes, apply the outer step, and start the next round."""
        node, buffers = self._node, self._rounds.buffers
        local_change = await node.compute(DIFFERENCE, await self._values_to_average(), self._base)
        change, opt_state = await self._average(local_change, step), self._state.opt_state
        if buffers == "reset" and (self._own_rounds is None or self._own_rounds.is_optimizer):
            opt_state = self._fresh
        elif buffers == "average":
            change, moment_change = change
            means = await node.compute(ADD_CHANGE, self._base[1], moment_change)
            opt_state = await node.compute(WITH_FLOATS, opt_state, means)
        self._synced = await self._outer_step(change)
        self._state = self._state._replace(params=self._synced.start, opt_state=opt_state)
        self._base = await self._values_to_average()

    async def _outer_step(self, change: PyTree) -> SyncedState:
        """Run the outer step. Model state is only averaged, because momentum could make variances negative."""
        node, task = self._node, self._task
        before = self._synced
        if not task.model.has_shared_state:
            return await self._outer(node, task, self._state, before, change)
        start, model, param_change = await node.compute(WITHOUT_STATE, before.start, before.model, change)
        after = await self._outer(node, task, self._state, SyncedState(start, model, before.outer_state), param_change)
        start, model = await node.compute(WITH_MEAN_STATE, before.start, change, after.start, after.model)
        return SyncedState(start, model, after.outer_state)

    async def _values_to_average(self) -> Any:
        """Return the values to average."""
        state = self._state
        if self._rounds.buffers != "average":
            return state.params
        return state.params, await self._node.compute(FLOAT_LEAVES, state.opt_state)


# --- kernels ------------------------------------------------------------------------------------------------------


def _float_leaves(tree: PyTree) -> list[Any]:
    return [leaf for leaf in jax.tree.leaves(tree) if is_float(leaf)]


def _replace_floats(tree: PyTree, floats: Any) -> Any:
    rest = iter(floats)
    return jax.tree.map(lambda leaf: next(rest) if is_float(leaf) else leaf, tree)


def _drop_model_state(*trees: Any) -> list[Any]:
    return [split_state(tree)[0] for tree in trees]


def _with_mean_state(before: Any, change: PyTree, *trees: Any) -> list[Any]:
    mean = add_change(split_state(before)[1], split_state(change)[1])
    return [tree | mean for tree in trees]


WITHOUT_STATE = Kernel("without_state", lazy_jit(_drop_model_state))
WITH_MEAN_STATE = Kernel("with_mean_state", lazy_jit(_with_mean_state))
FLOAT_LEAVES = Kernel("floats", lazy_jit(_float_leaves))
WITH_FLOATS = Kernel("with_floats", lazy_jit(_replace_floats))
