"""Local SGD: workers step on their own and average their models once in a while."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Annotated, Any, Literal, NamedTuple, Protocol

from pydantic import Field

from psgdsim.compilation import lazy_jit
from psgdsim.models.base import split_state
from psgdsim.node import Kernel, Node
from psgdsim.strategies.addition import Addition, Algorithm, Averager
from psgdsim.strategies.base import Program, Strategy, register_strategy
from psgdsim.strategies.own_steps import own_gradient
from psgdsim.strategies.remembers import Remembers
from psgdsim.task import Task, TrainState

Period = Annotated[int, Field(ge=1)]
Buffers = Literal["maintain", "reset", "average"]


class Synced(NamedTuple):
    """What all workers agree on at the end of a round.

    Attributes:
        start: the parameters that they go on with.
        model: those of the model that is trained.
        memory: of the outer step, None before the first.
    """

    start: Any
    model: Any
    memory: Any


OuterStep = Callable[[Node, Task, TrainState, Synced, Any], Coroutine[Any, Any, Synced]]
"""`(node, task, state, before, change)` -> what the next round begins with.

`state` is the worker's own after its local steps, `before` what the round began with, and `change` the mean of
w_i - before.start over the workers.
"""

InnerStep = Callable[[Node, Task, TrainState, Any, int], Coroutine[Any, Any, TrainState]]
"""`(node, task, state, gradient, step)` -> a worker's state after a local step."""


async def step_alone(node: Node, task: Task, state: TrainState, gradient: Any, _step: int) -> TrainState:
    """Apply a worker's own gradient."""
    after: TrainState = await node.compute(task.apply, state, gradient)
    return after


class Averaging(Protocol):
    """A way to take means over all workers, such as an `Addition`."""

    async def start(self, node: Node, task: Task, like: Any, /, *, name: str = ...) -> Averager:
        """Make what takes the mean of pytrees like this one, in messages of this name."""


@dataclass(frozen=True)
class Rounds:
    """When workers average, and how.

    Args:
        period: local steps per round.
        buffers: what becomes of the optimizer's memory at the end of a round.
        addition: how the workers' changes are added up.
        post_local: steps of synchronous SGD before the first round.
        inner: what a worker does with its gradient.
    """

    period: int
    buffers: Buffers
    addition: Averaging
    post_local: int = 0
    inner: InnerStep = step_alone

    def is_end(self, step: int, last_step: float) -> bool:
        """Whether a round ends with this step; the last one may be shorter."""
        return (step - self.post_local) % self.period == 0 or step == last_step

    def program(self, outer: OuterStep) -> Program:
        """Return the program of a worker.

        Args:
            outer: what all workers do with the mean change of a round.
        """

        async def worker(node: Node, task: Task) -> None:
            await _Worker(node, task, self, outer).run()

        return worker


async def take_mean(node: Node, _task: Task, _state: TrainState, before: Synced, change: Any) -> Synced:
    """Go on with the mean of the workers' models."""
    params = await node.compute(MOVE, before.start, change)
    return Synced(params, params, None)


@register_strategy("local_sgd")
def local_sgd(
    period: Period = 8,
    post_local: Annotated[int, Field(ge=0)] = 0,
    buffers: Buffers = "maintain",
    algorithm: Algorithm = "ring",
    group_size: Annotated[int, Field(ge=1)] | None = None,
    segments: Annotated[int, Field(ge=1, le=4096)] | None = None,
) -> Strategy:
    """Train locally, and average the models of all workers every few steps: local SGD.

    After H steps `w_i <- w_i - eta g_i(w_i)`, the workers exchange their changes w_j - w, encoded, and set `w_i <- w +
    sum_j (rows_j / rows) (w_j - w)`, with w the last average. Evaluated is the last average. The last step of a run
    always ends a round, also if `max_time` ends the run. H = 1 is synchronous SGD.

    Bytes per step: 1/H of those of `all_reduce` with the same algorithm, so 2 (N-1) m / H for a ring.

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
    """
    addition = Addition(algorithm, group_size, segments)
    program = Rounds(period, buffers, addition, post_local).program(take_mean)
    return Strategy(program, addition.check, is_spmd=addition.is_spmd, averages_state=True)


# --- the worker ---------------------------------------------------------------------------------------------------


class _Worker(Remembers):
    """The program of a worker.

    Args:
        node: its node.
        task: what is trained.
        rounds: when it averages, and how.
        outer: what it does with the mean change.
    """

    kept = ("_state", "_synced", "_base", "_fresh", "_average", "_average_gradients")

    def __init__(self, node: Node, task: Task, rounds: Rounds, outer: OuterStep) -> None:
        self._node, self._task, self._rounds, self._outer = node, task, rounds, outer

    async def run(self) -> None:
        """Train as long as the run goes on."""
        node, task, rounds = self._node, self._task, self._rounds
        blocks = task.blocks(node.world_size)
        self._state = await node.compute(task.init, 0, None)
        self._fresh = self._state.opt_state
        self._average_gradients = await rounds.addition.start(node, task, self._state.params)
        await self._begin_rounds()
        self.memory = await node.restore(self.memory)
        for step in task.steps():
            loss, gradient = await own_gradient(node, task, self._state.params, blocks.ids(step, node.rank), step)
            if step <= rounds.post_local:
                await self._step_together(gradient, step)
            else:
                self._state = await rounds.inner(node, task, self._state, gradient, step)
                if rounds.is_end(step, task.schedule.last_step) or await node.is_last(step):
                    await self._end_round(step)
            node.record(loss=loss)
            if not await node.checkpoint(step, [self._synced.model], self.memory):
                return

    async def _step_together(self, gradient: Any, step: int) -> None:
        """Make a step of synchronous SGD."""
        mean = await self._average_gradients(gradient, step)
        self._state = await self._node.compute(self._task.apply, self._state, mean)
        self._synced = Synced(self._state.params, self._state.params, None)
        if step == self._rounds.post_local:
            await self._begin_rounds()

    async def _begin_rounds(self) -> None:
        """Take the present model, the same on all workers, for what the first round begins with."""
        self._synced = Synced(self._state.params, self._state.params, None)
        self._base = await self._shared()
        self._average = await self._rounds.addition.start(self._node, self._task, self._base, name="change")

    async def _end_round(self, step: int) -> None:
        """Find out how far all have come in the mean, and begin the next round together."""
        node, buffers = self._node, self._rounds.buffers
        own = await node.compute(DIFFERENCE, await self._shared(), self._base)
        change, opt_state = await self._average(own, step), self._state.opt_state
        if buffers == "reset":
            opt_state = self._fresh
        elif buffers == "average":
            change, moved = change
            means = await node.compute(MOVE, self._base[1], moved)
            opt_state = await node.compute(WITH_FLOATS, opt_state, means)
        self._synced = await self._outer_step(change)
        self._state = self._state._replace(params=self._synced.start, opt_state=opt_state)
        self._base = await self._shared()

    async def _outer_step(self, change: Any) -> Synced:
        """Apply the mean change; a model's state becomes the mean, for a momentum would make variances negative."""
        node, task, before = self._node, self._task, self._synced
        if not task.model.has_shared_state:
            return await self._outer(node, task, self._state, before, change)
        start, model, moved = await node.compute(WITHOUT_STATE, before.start, before.model, change)
        after = await self._outer(node, task, self._state, Synced(start, model, before.memory), moved)
        start, model = await node.compute(WITH_MEAN_STATE, before.start, change, after.start, after.model)
        return Synced(start, model, after.memory)

    async def _shared(self) -> Any:
        """Return what is averaged."""
        state = self._state
        if self._rounds.buffers != "average":
            return state.params
        return state.params, await self._node.compute(FLOATS, state.opt_state)


# --- kernels ------------------------------------------------------------------------------------------------------


def _move(tree: Any, change: Any) -> Any:
    import jax

    return jax.tree.map(lambda leaf, by: leaf + by, tree, change)


def _difference(now: Any, before: Any) -> Any:
    import jax

    return jax.tree.map(lambda leaf, last: leaf - last, now, before)


def _is_float(leaf: Any) -> bool:
    import jax.numpy as jnp

    return bool(jnp.issubdtype(leaf.dtype, jnp.floating))


def _floats(tree: Any) -> list[Any]:
    import jax

    return [leaf for leaf in jax.tree.leaves(tree) if _is_float(leaf)]


def _with_floats(tree: Any, floats: Any) -> Any:
    import jax

    rest = iter(floats)
    return jax.tree.map(lambda leaf: next(rest) if _is_float(leaf) else leaf, tree)


def _without_state(*trees: Any) -> list[Any]:
    return [split_state(tree)[0] for tree in trees]


def _with_mean_state(before: Any, change: Any, *trees: Any) -> list[Any]:
    mean = _move(split_state(before)[1], split_state(change)[1])
    return [tree | mean for tree in trees]


WITHOUT_STATE = Kernel("without_state", lazy_jit(_without_state))
WITH_MEAN_STATE = Kernel("with_mean_state", lazy_jit(_with_mean_state))
MOVE = Kernel("move", lazy_jit(_move))
DIFFERENCE = Kernel("difference", lazy_jit(_difference))
FLOATS = Kernel("floats", lazy_jit(_floats))
WITH_FLOATS = Kernel("with_floats", lazy_jit(_with_floats))
