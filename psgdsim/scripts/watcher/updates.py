"""Manual updates: made without an optimizer, or after its step, such as the averaging of local SGD."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

import torch
from torch.multiprocessing.reductions import StorageWeakRef

from psgdsim.scripts.watcher.costs import tensors_in
from psgdsim.scripts.watcher.results import address_of
from psgdsim.scripts.watcher.values import local_part

SENDS: Final = frozenset({"c10d::send", "c10d::reduce_", "c10d::allreduce_"})
"""The calls that pass on the result of an update; gathers and barriers are more often those of a checkpoint."""


class Update:
    """Detects when the parameters are written or replaced, or when the gradients are used.

    Args:
        parameters: the parameters.
        gradients: their gradients, if no optimizer will use them.

    Attributes:
        has_begun: whether an update has begun since the last `take`.
        has_just_sent: whether the last operation was one of `SENDS`.
    """

    def __init__(self, parameters: Iterable[torch.Tensor], gradients: Iterable[torch.Tensor] = ()) -> None:
        self.parameters = list(parameters)
        self._written = _storages(self.parameters)
        self._used = _storages(gradients)
        self.has_begun = False
        self.has_just_sent = False

    @property
    def has_gradients(self) -> bool:
        """Whether a use of the gradients would be noticed; FSDP, for one, has moved them elsewhere."""
        return bool(self._used)

    def see(self, op: Any, args: Any, kwargs: Any) -> None:
        """Look at an operation before it runs."""
        self.has_just_sent = op.name() in SENDS
        if self.has_begun:
            return
        is_used = any(address_of(each) in self._used for each in tensors_in(args, []))
        self.has_begun = is_used or any(address_of(each) in self._written for each in _targets(op, args, kwargs))

    def take(self) -> bool:
        """Return whether anything was updated since the last call."""
        written = _storages(self.parameters)
        has_begun = self.has_begun or written.keys() != self._written.keys()
        self._written = written
        self.has_begun = False
        return has_begun


def _storages(tensors: Iterable[torch.Tensor]) -> dict[int | None, StorageWeakRef]:
    """Return storages by their address, which the weak reference keeps from being used again."""
    dense = (each for each in map(local_part, tensors) if each.layout is torch.strided)
    return {address_of(each): StorageWeakRef(each.untyped_storage()) for each in dense}


def _targets(op: Any, args: Any, kwargs: Any) -> list[torch.Tensor]:
    is_in_place = op.name().partition(".")[0].endswith("_")
    return tensors_in(args[:1] if is_in_place else [kwargs.get("out")], [])


def leaves_of(tensors: Any) -> Iterator[torch.Tensor]:
    """Yield the leaf tensors that get a gradient from `backward` on `tensors`."""
    nodes = [each.grad_fn for each in tensors_in([tensors], [])]
    seen = {None}
    while nodes:
        if (node := nodes.pop()) not in seen:
            seen.add(node)
            nodes += [following for following, _ in node.next_functions]
            if isinstance(leaf := getattr(node, "variable", None), torch.Tensor):
                yield leaf
