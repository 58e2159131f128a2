"""The user's PyTorch optimizer and scheduler, which make a worker's local steps as they are."""

from __future__ import annotations

import functools
import warnings
from collections.abc import Callable
from typing import Any

from psgdsim.base.errors import shown
from psgdsim.base.signatures import num_required
from psgdsim.models.base import Turn
from psgdsim.models.pytorch.network import Network
from psgdsim.models.pytorch.tensors import Tensor, torch
from psgdsim.models.pytorch.worker import Batches, Round, Worker

MakeOptimizer = Callable[..., Any]
"""`(module)` or `(module, learning_rate)` -> an optimizer, or a pair of it and its scheduler."""


def made(make: MakeOptimizer, module: Any, learning_rate: float) -> tuple[Any, Any]:
    """Return a new optimizer for a module, and its scheduler or None.

    Raises:
        ValueError: the function returns something else.
    """
    found = make(module, learning_rate) if num_required(make) == 2 else make(module)
    optimizer, scheduler = found if isinstance(found, tuple | list) and len(found) == 2 else (found, None)
    if not isinstance(optimizer, torch.optim.Optimizer):
        raise ValueError(
            f"optimizer: expected it to return an optimizer, or (optimizer, scheduler); got {shown(found)}"
        )
    own = {id(each) for each in module.parameters()}
    if any(id(each) not in own and each.requires_grad for group in optimizer.param_groups for each in group["params"]):
        raise ValueError("optimizer: expected only parameters of the module that the function is given; got others")
    if isinstance(scheduler, torch.optim.lr_scheduler.ReduceLROnPlateau):
        raise ValueError("optimizer: expected a scheduler that follows the step; got ReduceLROnPlateau. Use train=")
    return optimizer, scheduler


def round_with(make: MakeOptimizer, network: Network) -> Round:
    """Return the round that takes one step per batch; the network's batches must be sample ids."""

    def train(batches: Batches, worker: Worker, turn: Turn) -> dict[str, Any]:
        optimizer, scheduler = made(make, network.module, worker.learning_rate)
        if worker.state:
            _load(worker.state, optimizer, scheduler)
        elif scheduler is not None:
            _advance(scheduler, turn.step)
        needs_closure = num_required(type(optimizer).step) > 1  # a scheduler wraps the object's own `step`
        total = 0.0
        for ids in batches:
            backward = functools.partial(_backward, network, ids, turn.clip_norm)
            loss = optimizer.step(backward) if needs_closure else backward()
            if not needs_closure:
                optimizer.step()
            if scheduler is not None and not turn.is_fresh:
                scheduler.step()
            total += loss.detach() * len(ids)
        if not turn.is_fresh:
            worker.state = {"optimizer": optimizer.state_dict(), "scheduler": scheduler and scheduler.state_dict()}
        return {"loss": total / sum(batches.taken)}

    return train


def _backward(network: Network, ids: Any, clip_norm: float | None) -> Tensor:
    network.module.zero_grad()
    loss = network.loss_at(ids)
    loss.backward()
    if clip_norm is not None:
        torch.nn.utils.clip_grad_norm_(network.module.parameters(), clip_norm)
    return loss


def _load(state: dict[str, Any], optimizer: Any, scheduler: Any) -> None:
    optimizer.load_state_dict(state["optimizer"])
    if scheduler is not None:
        scheduler.load_state_dict(state["scheduler"])


def _advance(scheduler: Any, num_steps: int) -> None:
    with warnings.catch_warnings(action="ignore"):  # PyTorch warns that the optimizer has not stepped yet
        for _ in range(num_steps):
            scheduler.step()
