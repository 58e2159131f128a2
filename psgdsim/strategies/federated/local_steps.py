"""A federated client's local steps (gradient, drift correction, update, mean loss), if possible as a compiled loop."""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Params, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.direct_gradients import BATCH_SEEDS, is_traced
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.common.fusing import can_fuse
from psgdsim.strategies.common.gradients import local_gradient
from psgdsim.strategies.common.ops import ADD_CHANGE, ZEROS, lr_factor_kernel
from psgdsim.strategies.federated.sharing import ParameterSharing

MAX_STEPS: Final = 64
MAX_IDS: Final = 2**14
"""The most steps and sample ids in one call. Fewer steps are padded, so each batch size compiles once."""


class LocalStepCarry(NamedTuple):
    """The values that each local step updates.

    Attributes:
        state: the model in training.
        loss: the sum of the losses so far, each weighted by the batch's share of all samples.
        total: the sum of the uncorrected gradients so far; None without control variates.
    """

    state: TrainState
    loss: Any
    total: Any


class LocalStepSettings(NamedTuple):
    """The values that all local steps of a call share.

    Attributes:
        step: the optimizer's step before each update, because schedules count rounds; None without a schedule.
        proximal: the strength of the proximal term and the shared parameters to pull towards, or None.
        controls: the control variates of the server and the client, or None.
    """

    step: int | None
    proximal: tuple[float, Params] | None
    controls: tuple[Params, Params] | None


class _StackedBatches(NamedTuple):
    """Batches of equal size: sample ids `(steps, rows)`, dropout draws, and each batch's share of the loss."""

    ids: Any
    draws: tuple[Any, ...]
    share: float


def _add_correction(tree: PyTree, factor: float, plus: Any, minus: Any) -> Any:
    return jax.tree.map(lambda leaf, a, b: leaf + factor * (a - b), tree, plus, minus)


ADD_CORRECTION: Final = Kernel("correct", lazy_jit(_add_correction))
"""`(tree, factor, plus, minus) -> tree + factor (plus - minus)`."""

_ADD_LOSS: Final = Kernel("add_loss", lazy_jit(lambda total, loss, share: total + share * loss))


class _LocalUpdate(NamedTuple):
    """The part of a local step after the gradient; `compute` runs a kernel, on a node or in a compiled loop."""

    compute: Callable[..., Awaitable[Any]]
    apply: Kernel
    sharing: ParameterSharing
    settings: LocalStepSettings

    async def __call__(self, carry: LocalStepCarry, own_loss: Any, slope: Params, share: float) -> LocalStepCarry:
        """Apply a gradient with the drift corrections: FedProx's proximal term and SCAFFOLD's control variates."""
        (compute, apply, sharing, settings), (state, loss, total) = self, carry
        if settings.controls is not None:
            total = slope if total is None else await compute(ADD_CHANGE, total, slope)
        if settings.proximal is not None:
            strength, anchor = settings.proximal  # local parameters are not pulled
            slope = await compute(
                ADD_CORRECTION, slope, strength, state.params, sharing.merge_params(anchor, state.params)
            )
        if settings.controls is not None:
            slope = await compute(ADD_CORRECTION, slope, 1.0, *settings.controls)
        if settings.step is not None:
            state = state._replace(step=settings.step)
        return LocalStepCarry(
            await compute(apply, state, slope), await compute(_ADD_LOSS, loss, own_loss, share), total
        )


async def run_local_steps(
    node: Node,
    task: Task,
    sharing: ParameterSharing,
    state: TrainState,
    settings: LocalStepSettings,
    batches: Sequence[tuple[int, Any]],
    number: int,
) -> LocalStepCarry:
    """Run the steps of round `number`, one per batch; a batch is a pair of epoch and sample ids."""
    num_rows = sum(len(ids) for _, ids in batches)
    # Micro-batches of convolutions save memory only as separate calls.
    if can_fuse(node, task) and not (task.accumulation > 1 and task.has_convolutions):
        total = None if settings.controls is None else await node.compute(ZEROS, settings.controls[0])
        carry = LocalStepCarry(state, np.float32(0), total)
        kernel = task.training_kernel(_step_loop, _batch_size, sharing, wrap=partial(_with_torch_fast_path, task))
        for num, padded in _stack_batches(task, batches, num_rows):
            carry = await node.iterate(kernel, num, carry, padded, settings)
        return carry
    carry, update = LocalStepCarry(state, 0.0, None), _LocalUpdate(node.compute, task.apply, sharing, settings)
    for epoch, ids in batches:
        loss, grads = await local_gradient(node, task, carry.state.params, ids, number, draw=epoch)
        carry = await update(carry, loss, grads, len(ids) / num_rows)
    return carry


def _stack_batches(
    task: Task, batches: Sequence[tuple[int, Any]], num_rows: int
) -> Iterator[tuple[int, _StackedBatches]]:
    """Yield the count and the padded arrays for each run of equally sized batches."""
    for rows, group in itertools.groupby(batches, key=lambda batch: len(batch[1])):
        max_steps = 1 if task.has_convolutions else max(1, min(MAX_STEPS, MAX_IDS // rows))
        while chunk := list(itertools.islice(group, max_steps)):
            ids, epochs = np.zeros((max_steps, rows), np.int32), np.zeros(max_steps, np.int32)
            epochs[: len(chunk)], ids[: len(chunk)] = zip(*chunk, strict=True)
            yield len(chunk), _StackedBatches(ids, tuple(draw for [draw] in task.draws(epochs)), rows / num_rows)


def _batch_size(
    _carry: LocalStepCarry, _first: int, _stop: int, batches: _StackedBatches, _settings: LocalStepSettings
) -> int:
    return int(batches.ids.shape[1])


def _step_loop(
    gradient: Callable[..., Any],
    apply: Callable[..., Any],
    sharing: ParameterSharing,
    carry: LocalStepCarry,
    *arguments: Any,
) -> Any:
    """Return the carry after the batches from `first` to before `stop`."""
    first, stop, batches, settings = arguments
    if settings.step is not None:
        settings = settings._replace(step=jnp.int32(settings.step))
    update = _LocalUpdate(_call_directly, Kernel("apply", apply), sharing, settings)

    def step(i: Any, carry: LocalStepCarry) -> Any:
        loss, grads = gradient(carry.state.params, batches.ids[i], *[draws[i] for draws in batches.draws])
        return _run_to_completion(update(carry, loss, grads, batches.share))

    if len(batches.ids) == 1:
        return step(0, carry)
    if trees.type_signature(jax.eval_shape(step, first, carry)) != trees.type_signature(carry):
        first, carry = first + 1, step(first, carry)  # the first update widens the state
    return jax.lax.fori_loop(first, stop, step, carry)


def _with_torch_fast_path(task: Task, kernel: Kernel) -> Kernel:
    """Return the kernel of `_step_loop`, changed to run all steps in one PyTorch call where possible."""
    direct = task.direct
    descent, schedule = task.optimizer.descent, task.optimizer.schedule
    if direct is None or descent is None or task.accumulation > 1:
        return kernel
    if any(leaf.dtype != np.float32 for leaf in jax.tree.leaves(task.backward.shapes)):
        return kernel

    def steps(
        carry: LocalStepCarry, first: int, stop: int, batches: _StackedBatches, settings: LocalStepSettings
    ) -> Any:
        seeds, state = BATCH_SEEDS(batches.ids, *batches.draws), carry.state
        if settings.proximal or settings.controls or is_traced(carry, seeds):
            return kernel.function(carry, first, stop, batches, settings)
        step = int(state.step) + stop - first if settings.step is None else settings.step + 1
        rate = np.float32(state.learning_rate) * np.float32(
            lr_factor_kernel(schedule).function(step) if schedule else 1
        )
        momenta, structure = jax.tree.flatten(state.opt_state)
        inputs = batches.ids[first:stop], np.asarray(seeds)[first:stop]
        losses, params, momenta = direct.steps(state.params, momenta, *inputs, float(rate), descent)
        loss, share = np.float32(carry.loss), float(np.float32(batches.share))
        for step_loss in losses.tolist():
            loss = np.float32(float(loss) + share * step_loss)
        opt_state = jax.tree.unflatten(structure, momenta)
        return LocalStepCarry(TrainState(params, opt_state, np.int32(step), state.learning_rate), loss, None)

    return replace(kernel, function=steps)


async def _call_directly(kernel: Kernel, *arguments: Any) -> Any:
    return kernel.function(*arguments)


def _run_to_completion(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine that never waits."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
