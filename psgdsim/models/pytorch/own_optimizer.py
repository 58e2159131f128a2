"""The user's PyTorch optimizers and schedulers, which make a worker's local steps as they are."""

from __future__ import annotations

import functools
import warnings
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import shown
from psgdsim.base.signatures import num_required
from psgdsim.base.state.serialiser import UnsavableValueError
from psgdsim.base.state.snapshots import Snapshots
from psgdsim.base.types import Array
from psgdsim.models.base import Turn
from psgdsim.models.pytorch.network import Network
from psgdsim.models.pytorch.tensors import Tensor, torch
from psgdsim.models.pytorch.worker import Batches, Round, Worker

MakeOptimizer = Callable[..., Any]
"""`(module)` or `(module, learning_rate)` -> an optimizer, or a tuple of optimizers and their schedulers."""

_STATE_DICTS: Final = ("optimizer", "scheduler")


class Steppers(NamedTuple):
    """The optimizers and schedulers that a `MakeOptimizer` returns."""

    optimizers: list[Any]
    schedulers: list[Any]

    def pair(self) -> tuple[Any, Any]:
        """Return the only optimizer, and its scheduler or None; raise `ValueError` if there are more."""
        if len(self.optimizers) > 1 or len(self.schedulers) > 1:
            got = ", ".join(type(each).__name__ for each in (*self.optimizers, *self.schedulers))
            raise ValueError(f"expected one optimizer and at most one scheduler; got {got}")
        return self.optimizers[0], next(iter(self.schedulers), None)

    def step(self, backward: Callable[[], Tensor]) -> Tensor:
        """Step all optimizers, given a function that computes the gradient; return its loss."""
        first, *others = self.optimizers
        needs_closure = _needs_closure(type(first).step)  # a scheduler wraps the object's own `step`
        loss = first.step(backward) if needs_closure else backward()
        for optimizer in others if needs_closure else self.optimizers:
            optimizer.step()
        return loss

    def advance(self, num_steps: int) -> None:
        """Step the schedulers."""
        for _ in range(num_steps if self.schedulers else 0):
            for scheduler in self.schedulers:
                scheduler.step()


@functools.lru_cache(maxsize=16)
def _needs_closure(step: Callable[..., Any]) -> bool:
    return num_required(step) > 1


def made(make: MakeOptimizer, module: Any, learning_rate: float) -> Steppers:
    """Return new optimizers for a module, and their schedulers.

    Raises:
        ValueError: the function returns something else.
    """
    found = make(module, learning_rate) if num_required(make) == 2 else make(module)
    given = [each for each in (found if isinstance(found, tuple | list) else [found]) if each is not None]
    optimizers = [each for each in given if hasattr(each, "param_groups")]
    if not optimizers or not all(map(_can_step, given)):
        odd = next((each for each in given if not _can_step(each)), found)
        raise ValueError(
            "optimizer: expected it to return an optimizer, or one flat tuple of optimizers and schedulers, all of "
            f"which step after each batch; got {shown(odd)}{'' if odd is found else ' in it'}"
        )
    own = {id(each) for each in module.parameters()}
    held = (each for optimizer in optimizers for group in optimizer.param_groups for each in group["params"])
    if any(id(each) not in own and each.requires_grad for each in held):
        raise ValueError("optimizer: expected only parameters of the module that the function is given; got others")
    if any(isinstance(each, torch.optim.lr_scheduler.ReduceLROnPlateau) for each in given):
        raise ValueError("optimizer: expected a scheduler that follows the step; got ReduceLROnPlateau. Use train=")
    return Steppers(optimizers, [each for each in given if not hasattr(each, "param_groups")])


def _can_step(value: Any) -> bool:
    return callable(getattr(value, "step", None)) and hasattr(value, "__dict__") and not isinstance(value, type)


def round_with(make: MakeOptimizer, network: Network) -> Round:
    """Return the round that takes one step per batch; the network's batches must be sample ids."""

    def train(batches: Batches, worker: Worker, turn: Turn) -> dict[str, Any]:
        steppers = made(make, network.module, worker.learning_rate)
        attributes = None if turn.is_fresh else _Attributes(steppers, network.module)
        if attributes is not None and "attributes" in worker.state:
            attributes.restore(worker.state["attributes"])
        elif worker.state:  # a checkpoint may have the `state_dict` of an optimizer and of its scheduler instead
            for stepper, name in zip(steppers.optimizers + steppers.schedulers, _STATE_DICTS, strict=False):
                stepper.load_state_dict(worker.state[name])
        else:
            with warnings.catch_warnings(action="ignore"):  # PyTorch warns that the optimizer has not stepped yet
                steppers.advance(turn.step)
        total = 0.0
        for ids in batches:
            loss = steppers.step(functools.partial(_backward, network, ids, turn.clip_norm))
            steppers.advance(0 if turn.is_fresh else 1)
            total += loss.detach() * len(ids)
        if attributes is not None:
            worker.state = {"attributes": attributes.take()}
        return {"loss": total / sum(batches.taken)}

    return train


def _backward(network: Network, ids: Any, clip_norm: float | None) -> Tensor:
    network.module.zero_grad()
    loss = network.loss_at(ids)
    loss.backward()
    if clip_norm is not None:
        torch.nn.utils.clip_grad_norm_(network.module.parameters(), clip_norm)
    return loss


class _Attributes:
    """All attributes of new optimizers and schedulers; a `state_dict` often lacks some, such as Lookahead's weights.

    The objects themselves stay, because hooks and wrappers refer to them.
    """

    def __init__(self, steppers: Steppers, module: Any) -> None:
        owners = [*_owners([*steppers.optimizers, *steppers.schedulers], set())]
        self._live = {f"{type(each).__name__}[{place}]": vars(each) for place, each in enumerate(owners)}
        self._root = SimpleNamespace(**self._live)
        shared = [*owners, *module.modules(), *module.parameters(), *module.buffers()]
        self._snapshots = _explained(Snapshots, self._root, shared)

    def take(self) -> Array:
        """Return the attributes as bytes."""
        return _explained(self._snapshots.take)

    def restore(self, snapshot: Array) -> None:
        """Set the attributes to a result of `take`."""
        self._snapshots.restore(snapshot)
        for name, live in self._live.items():
            live.clear()
            live.update(getattr(self._root, name))
        vars(self._root).update(self._live)


def _owners(values: list[Any], seen: set[int]) -> Iterator[Any]:
    """Yield the objects with a method `step` among `values`, and any such objects that they wrap."""
    for value in values:
        if isinstance(value, list | tuple | dict):
            yield from _owners([*(value.values() if isinstance(value, dict) else value)], seen)
        elif _can_step(value) and id(value) not in seen and not isinstance(value, torch.nn.Module):
            seen.add(id(value))
            yield value
            yield from _owners([*vars(value).values()], seen)


def _explained(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return function(*arguments)
    except UnsavableValueError as error:
        raise ValueError(f"optimizer: its state must be kept between rounds, but {error}") from None
