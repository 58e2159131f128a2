"""The user's PyTorch optimizers and schedulers, used unchanged for a worker's local steps."""

from __future__ import annotations

import functools
import warnings
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_value
from psgdsim.base.state.serialiser import UnsavableValueError
from psgdsim.base.state.snapshots import ObjectSnapshotter
from psgdsim.base.types import Array
from psgdsim.base.user_code.signatures import num_required_args
from psgdsim.models.base import RoundContext
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.tensors import Tensor, torch
from psgdsim.models.pytorch.worker import Batches, RoundFn, Worker

MakeOptimizer = Callable[..., Any]
"""`(module)` or `(module, learning_rate)` -> an optimizer, or a tuple of optimizers and their schedulers."""

_STATE_DICTS: Final = ("optimizer", "scheduler")


class UserOptimizers(NamedTuple):
    """The optimizers and schedulers that a `MakeOptimizer` returns."""

    optimizers: list[Any]
    schedulers: list[Any]

    def single_pair(self) -> tuple[Any, Any]:
        """Return the only optimizer, and its scheduler or None; raise `ValueError` if there are more."""
        if len(self.optimizers) > 1 or len(self.schedulers) > 1:
            got = ", ".join(type(stepper).__name__ for stepper in (*self.optimizers, *self.schedulers))
            raise ValueError(f"expected one optimizer and at most one scheduler; got {got}")
        return self.optimizers[0], next(iter(self.schedulers), None)

    def mode_warnings(self) -> list[str]:
        """Return a warning for each optimizer that has a mode for evaluations, as schedule-free ones have."""
        return [
            f"{type(optimizer).__name__}.eval() is never called, so a schedule-free optimizer is not evaluated at its "
            "average; the scenario's optimizer schedule_free is"
            for optimizer in self.optimizers
            if callable(getattr(optimizer, "eval", None))
        ]

    def step(self, backward: Callable[[], Tensor]) -> Tensor:
        """Step all optimizers, given a function that computes the gradient; return the loss."""
        first, *others = self.optimizers
        needs_closure = _needs_closure(type(first).step)  # a scheduler wraps the object's own `step`
        loss = first.step(backward) if needs_closure else backward()
        for optimizer in others if needs_closure else self.optimizers:
            optimizer.step()
        return loss

    def step_schedulers(self, num_steps: int) -> None:
        """Step the schedulers."""
        for _ in range(num_steps if self.schedulers else 0):
            for scheduler in self.schedulers:
                scheduler.step()


@functools.lru_cache(maxsize=16)
def _needs_closure(step: Callable[..., Any]) -> bool:
    return num_required_args(step) > 1


def create_optimizers(make: MakeOptimizer, module: Any, learning_rate: float) -> UserOptimizers:
    """Return new optimizers and schedulers for a module.

    Raises:
        ValueError: the function returns something else.
    """
    result = make(module, learning_rate) if num_required_args(make) == 2 else make(module)
    steppers = [item for item in (result if isinstance(result, tuple | list) else [result]) if item is not None]
    optimizers = [item for item in steppers if hasattr(item, "param_groups")]
    if not optimizers or not all(map(_can_step, steppers)):
        invalid = next((item for item in steppers if not _can_step(item)), result)
        raise ValueError(
            "optimizer: expected it to return an optimizer, or one flat tuple of optimizers and schedulers, all of "
            f"which step after each batch; got {format_value(invalid)}{'' if invalid is result else ' in it'}"
        )
    param_ids = {id(param) for param in module.parameters()}
    optimized = (param for optimizer in optimizers for group in optimizer.param_groups for param in group["params"])
    if any(id(param) not in param_ids and param.requires_grad for param in optimized):
        raise ValueError("optimizer: expected only parameters of the module that the function is given; got others")
    if any(isinstance(item, torch.optim.lr_scheduler.ReduceLROnPlateau) for item in steppers):
        raise ValueError("optimizer: expected a scheduler that follows the step; got ReduceLROnPlateau. Use train=")
    return UserOptimizers(optimizers, [item for item in steppers if not hasattr(item, "param_groups")])


def _can_step(value: Any) -> bool:
    return callable(getattr(value, "step", None)) and hasattr(value, "__dict__") and not isinstance(value, type)


def make_optimizer_round(make: MakeOptimizer, network: TorchNetwork) -> RoundFn:
    """Return the round that takes one step per batch; the network's batches must be sample ids."""

    def train(batches: Batches, worker: Worker, turn: RoundContext) -> dict[str, Any]:
        steppers = create_optimizers(make, network.module, worker.learning_rate)
        attributes = None if turn.is_fresh else _OptimizerAttributes(steppers, network.module)
        if attributes is not None and "attributes" in worker.state:
            attributes.restore(worker.state["attributes"])
        elif worker.state:  # a checkpoint may have the `state_dict` of an optimizer and of its scheduler instead
            for stepper, name in zip(steppers.optimizers + steppers.schedulers, _STATE_DICTS, strict=False):
                stepper.load_state_dict(worker.state[name])
        else:
            with warnings.catch_warnings(action="ignore"):  # PyTorch warns that the optimizer has not stepped yet
                steppers.step_schedulers(turn.step)
        total = 0.0
        for ids in batches:
            loss = steppers.step(functools.partial(_forward_backward, network, ids, turn.clip_norm))
            steppers.step_schedulers(0 if turn.is_fresh else 1)
            total += loss.detach() * len(ids)
        if attributes is not None:
            worker.state = {"attributes": attributes.take()}
        return {"loss": total / sum(batches.taken)}

    return train


def _forward_backward(network: TorchNetwork, ids: Any, clip_norm: float | None) -> Tensor:
    network.module.zero_grad()
    loss = network.loss_on_samples(ids)
    loss.backward()
    if clip_norm is not None:
        torch.nn.utils.clip_grad_norm_(network.module.parameters(), clip_norm)
    return loss


class _OptimizerAttributes:
    """All attributes of new optimizers and schedulers.

    A `state_dict` often omits attributes, such as Lookahead's weights. The objects are not replaced, because hooks and
    wrappers hold references.
    """

    def __init__(self, steppers: UserOptimizers, module: Any) -> None:
        owners = [*_find_steppers([*steppers.optimizers, *steppers.schedulers], set())]
        self._live = {f"{type(owner).__name__}[{i}]": vars(owner) for i, owner in enumerate(owners)}
        self._root = SimpleNamespace(**self._live)
        shared = [*owners, *module.modules(), *module.parameters(), *module.buffers()]
        self._snapshots = _explain_save_errors(ObjectSnapshotter, self._root, shared)

    def take(self) -> Array:
        """Return the attributes as bytes."""
        return _explain_save_errors(self._snapshots.take)

    def restore(self, snapshot: Array) -> None:
        """Set the attributes to a result of `take`."""
        self._snapshots.restore(snapshot)
        for name, live in self._live.items():
            live.clear()
            live.update(getattr(self._root, name))
        vars(self._root).update(self._live)


def _find_steppers(values: list[Any], seen: set[int]) -> Iterator[Any]:
    """Yield the objects with a `step` method among `values`, searching inside each such object too."""
    for value in values:
        if isinstance(value, list | tuple | dict):
            yield from _find_steppers([*(value.values() if isinstance(value, dict) else value)], seen)
        elif _can_step(value) and id(value) not in seen and not isinstance(value, torch.nn.Module):
            seen.add(id(value))
            yield value
            yield from _find_steppers([*vars(value).values()], seen)


def _explain_save_errors(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except UnsavableValueError as error:
        raise ValueError(f"optimizer: its state must be kept between rounds, but {error}") from None
