"""A federated client's local steps (gradient, drift correction, update, mean loss), if possible as a compiled loop."""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from psgdsim.base import trees
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Params, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.direct import SEEDS, is_traced
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.common.fusing import can_fuse
from psgdsim.strategies.common.gradients import own_gradient
from psgdsim.strategies.common.ops import MOVE, ZEROS, factor_kernel
from psgdsim.strategies.federated.sharing import Sharing

MAX_STEPS: Final = 64
MAX_IDS: Final = 2**14
"""The most steps and sample ids in one call. Fewer steps are padded, so each batch size compiles once."""


class Carry(NamedTuple):
    """The values that each local step updates.

    Attributes:
        state: the model in training.
        loss: the sum of the losses so far, each weighted by its share of all samples.
        total: the sum of the uncorrected gradients so far; None without control variates.
    """

    state: TrainState
    loss: Any
    total: Any


class Settings(NamedTuple):
    """The values that all local steps of a call share.

    Attributes:
        step: the optimizer's step before each update, because schedules count rounds; None without a schedule.
        proximal: the strength of the proximal term and the shared parameters that it pulls towards, or None.
        controls: the control variates of the server and the client, or None.
    """

    step: int | None
    proximal: tuple[float, Params] | None
    controls: tuple[Params, Params] | None


class _Batches(NamedTuple):
    """Batches of one size: their sample ids `(steps, rows)`, the draws of dropout, and each one's share of the loss."""

    ids: Any
    draws: tuple[Any, ...]
    share: float


def _correct(tree: PyTree, factor: float, plus: Any, minus: Any) -> Any:
    return jax.tree.map(lambda leaf, a, b: leaf + factor * (a - b), tree, plus, minus)


CORRECT: Final = Kernel("correct", lazy_jit(_correct))
"""`(tree, factor, plus, minus) -> tree + factor (plus - minus)`."""

_ADD_LOSS: Final = Kernel("add_loss", lazy_jit(lambda total, loss, share: total + share * loss))


class _Update(NamedTuple):
    """The part of a local step after its gradient; `compute` runs a kernel, on a node or in a compiled loop."""

    compute: Callable[..., Awaitable[Any]]
    apply: Kernel
    sharing: Sharing
    settings: Settings

    async def __call__(self, carry: Carry, own_loss: Any, slope: Params, share: float) -> Carry:
        """Apply a gradient with the drift corrections: FedProx's proximal term and SCAFFOLD's control variates."""
        (compute, apply, sharing, settings), (state, loss, total) = self, carry
        if settings.controls is not None:
            total = slope if total is None else await compute(MOVE, total, slope)
        if settings.proximal is not None:
            strength, anchor = settings.proximal  # local parameters are not pulled
            slope = await compute(CORRECT, slope, strength, state.params, sharing.joined(anchor, state.params))
        if settings.controls is not None:
            slope = await compute(CORRECT, slope, 1.0, *settings.controls)
        if settings.step is not None:
            state = state._replace(step=settings.step)
        return Carry(await compute(apply, state, slope), await compute(_ADD_LOSS, loss, own_loss, share), total)


async def train(
    node: Node,
    task: Task,
    sharing: Sharing,
    state: TrainState,
    settings: Settings,
    batches: Sequence[tuple[int, Any]],
    number: int,
) -> Carry:
    """Make the steps of round `number`, one per batch, which is given by its epoch and its sample ids."""
    num_rows = sum(len(ids) for _, ids in batches)
    # Micro-batches of convolutions save memory only as separate calls.
    if can_fuse(node, task) and not (task.accumulation > 1 and task.has_convolutions):
        total = None if settings.controls is None else await node.compute(ZEROS, settings.controls[0])
        carry = Carry(state, np.float32(0), total)
        kernel = task.training_kernel(_steps, _rows, sharing, wrap=partial(_in_pytorch, task))
        for num, padded in _stacked(task, batches, num_rows):
            carry = await node.iterate(kernel, num, carry, padded, settings)
        return carry
    carry, update = Carry(state, 0.0, None), _Update(node.compute, task.apply, sharing, settings)
    for epoch, ids in batches:
        loss, slope = await own_gradient(node, task, carry.state.params, ids, number, draw=epoch)
        carry = await update(carry, loss, slope, len(ids) / num_rows)
    return carry


def _stacked(task: Task, batches: Sequence[tuple[int, Any]], num_rows: int) -> Iterator[tuple[int, _Batches]]:
    """Yield consecutive batches of one size as padded arrays, with their number."""
    for rows, alike in itertools.groupby(batches, key=lambda batch: len(batch[1])):
        most = 1 if task.has_convolutions else max(1, min(MAX_STEPS, MAX_IDS // rows))
        while some := list(itertools.islice(alike, most)):
            ids, epochs = np.zeros((most, rows), np.int32), np.zeros(most, np.int32)
            epochs[: len(some)], ids[: len(some)] = zip(*some, strict=True)
            yield len(some), _Batches(ids, tuple(draw for [draw] in task.draws(epochs)), rows / num_rows)


def _rows(_carry: Carry, _first: int, _stop: int, batches: _Batches, _settings: Settings) -> int:
    return int(batches.ids.shape[1])


def _steps(
    gradient: Callable[..., Any], apply: Callable[..., Any], sharing: Sharing, carry: Carry, *arguments: Any
) -> Any:
    """Return the carry after the batches from `first` to before `stop`."""
    first, stop, batches, settings = arguments
    if settings.step is not None:
        settings = settings._replace(step=jnp.int32(settings.step))
    update = _Update(_call, Kernel("apply", apply), sharing, settings)

    def step(i: Any, carry: Carry) -> Any:
        loss, slope = gradient(carry.state.params, batches.ids[i], *[draws[i] for draws in batches.draws])
        return _result(update(carry, loss, slope, batches.share))

    if len(batches.ids) == 1:
        return step(0, carry)
    if trees.types(jax.eval_shape(step, first, carry)) != trees.types(carry):  # the first update widens the state
        first, carry = first + 1, step(first, carry)
    return jax.lax.fori_loop(first, stop, step, carry)


def _in_pytorch(task: Task, kernel: Kernel) -> Kernel:
    """Return the kernel of `_step_loop`, changed to run all steps in one PyTorch call where possible."""
    direct = task.direct
    descent, schedule = task.optimizer.descent, task.optimizer.schedule
    if direct is None or descent is None or task.accumulation > 1:
        return kernel
    if any(leaf.dtype != np.float32 for leaf in jax.tree.leaves(task.backward.shapes)):
        return kernel

    def steps(carry: Carry, first: int, stop: int, batches: _Batches, settings: Settings) -> Any:
        seeds, state = SEEDS(batches.ids, *batches.draws), carry.state
        if settings.proximal or settings.controls or is_traced(carry, seeds):
            return kernel.function(carry, first, stop, batches, settings)
        step = int(state.step) + stop - first if settings.step is None else settings.step + 1
        rate = np.float32(state.learning_rate) * np.float32(factor_kernel(schedule).function(step) if schedule else 1)
        momenta, structure = jax.tree.flatten(state.opt_state)
        some = batches.ids[first:stop], np.asarray(seeds)[first:stop]
        losses, params, momenta = direct.steps(state.params, momenta, *some, float(rate), descent)
        loss, share = np.float32(carry.loss), float(np.float32(batches.share))
        for each in losses.tolist():
            loss = np.float32(float(loss) + share * each)
        opt_state = jax.tree.unflatten(structure, momenta)
        return Carry(TrainState(params, opt_state, np.int32(step), state.learning_rate), loss, None)

    return replace(kernel, function=steps)


async def _call(kernel: Kernel, *arguments: Any) -> Any:
    return kernel.function(*arguments)


def _result(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine that never waits."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
