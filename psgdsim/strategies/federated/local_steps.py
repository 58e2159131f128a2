"""The local steps of a federated client as one compiled loop: gradient, drift correction, update and mean loss."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.base import trees
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Params, PyTree
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.common.ops import add_change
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


def correct(tree: PyTree, factor: float, plus: Any, minus: Any) -> Any:
    """Return `tree + factor (plus - minus)`."""
    return jax.tree.map(lambda leaf, a, b: leaf + factor * (a - b), tree, plus, minus)


async def train(
    node: Node, task: Task, sharing: Sharing, carry: Carry, settings: Settings, batches: Sequence[tuple[int, Any]]
) -> Carry:
    """Make one step per batch, which is given by its epoch and its sample ids."""
    kernel = _kernel(task, sharing)
    for num, padded in _stacked(task, batches):
        carry = await node.iterate(kernel, num, carry, padded, settings)
    return carry


def _stacked(task: Task, batches: Sequence[tuple[int, Any]]) -> Iterator[tuple[int, _Batches]]:
    """Yield consecutive batches of one size as padded arrays, with their number."""
    num_rows = sum(len(ids) for _, ids in batches)
    for rows, alike in itertools.groupby(batches, key=lambda batch: len(batch[1])):
        most = 1 if task.has_convolutions else max(1, min(MAX_STEPS, MAX_IDS // rows))
        while some := list(itertools.islice(alike, most)):
            ids, epochs = np.zeros((most, rows), np.int32), np.zeros(most, np.int32)
            epochs[: len(some)], ids[: len(some)] = zip(*some, strict=True)
            yield len(some), _Batches(ids, tuple(draw for [draw] in task.draws(epochs)), rows / num_rows)


def _kernel(task: Task, sharing: Sharing) -> Kernel:
    def rows(_carry: Carry, _first: int, _stop: int, batches: _Batches, _settings: Settings) -> int:
        return int(batches.ids.shape[1])

    return task.training_kernel(_steps, rows, sharing)


def _steps(
    gradient: Callable[..., Any], apply: Callable[..., Any], sharing: Sharing, carry: Carry, *arguments: Any
) -> Any:
    """Return the carry after the batches from `first` to before `stop`."""
    first, stop, batches, settings = arguments

    def step(i: Any, carry: Carry) -> Carry:
        state, loss, total = carry
        own, slope = gradient(state.params, batches.ids[i], *[draws[i] for draws in batches.draws])
        total = None if total is None else add_change(total, slope)
        if settings.proximal is not None:
            strength, anchor = settings.proximal  # local parameters are not pulled
            slope = correct(slope, strength, state.params, sharing.joined(anchor, state.params))
        if settings.controls is not None:
            slope = correct(slope, 1.0, *settings.controls)
        if settings.step is not None:
            state = state._replace(step=jnp.int32(settings.step))
        return Carry(apply(state, slope), loss + batches.share * own, total)

    if len(batches.ids) == 1:
        return step(0, carry)
    if trees.types(jax.eval_shape(step, first, carry)) != trees.types(carry):  # the first update widens the state
        first, carry = first + 1, step(first, carry)
    return jax.lax.fori_loop(first, stop, step, carry)
