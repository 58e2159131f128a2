"""Manual updates: made without an optimizer or after an optimizer step, such as local SGD's averaging.

A send, reduce or all-reduce between such an update and the next forward pass belongs to the same step. Other calls
count for the next step.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

import torch
from torch.multiprocessing.reductions import StorageWeakRef

from psgdsim.scripts.watcher.tensors import collect_tensors, local_part, storage_id

SEND_OPS: Final = frozenset({"c10d::send", "c10d::reduce_", "c10d::allreduce_"})
"""The calls that pass on the result of an update; gathers and barriers more often belong to a checkpoint."""


class UpdateDetector:
    """Detects when the parameters are written or replaced, or when the gradients are used.

    Args:
        parameters: the parameters.
        gradients: the parameters' gradients, unless meant for an optimizer.

    Attributes:
        has_begun: whether an update has begun since the last `pop_update`.
        has_just_sent: whether the last operation was one of `SEND_OPS`.
    """

    def __init__(self, parameters: Iterable[torch.Tensor], gradients: Iterable[torch.Tensor] = ()) -> None:
        self.parameters = list(parameters)
        self._param_storages = _storage_refs(self.parameters)
        self._grad_storages = _storage_refs(gradients)
        self.has_begun = False
        self.has_just_sent = False

    @property
    def has_gradients(self) -> bool:
        """Whether a use of the gradients would be noticed; FSDP, for example, moves the gradients elsewhere."""
        return bool(self._grad_storages)

    def observe_op(self, op: Any, args: Any, kwargs: Any) -> None:
        """Look at an operation before it runs."""
        self.has_just_sent = op.name() in SEND_OPS
        if self.has_begun:
            return
        is_used = any(storage_id(tensor) in self._grad_storages for tensor in collect_tensors(args, []))
        self.has_begun = is_used or any(
            storage_id(tensor) in self._param_storages for tensor in _written_tensors(op, args, kwargs)
        )

    def pop_update(self) -> bool:
        """Return whether anything was updated since the last call."""
        written = _storage_refs(self.parameters)
        has_begun = self.has_begun or written.keys() != self._param_storages.keys()
        self._param_storages = written
        self.has_begun = False
        return has_begun


def _storage_refs(tensors: Iterable[torch.Tensor]) -> dict[int | None, StorageWeakRef]:
    """Return storages by address; the weak reference prevents reuse of the address."""
    dense = (tensor for tensor in map(local_part, tensors) if tensor.layout is torch.strided)
    return {storage_id(tensor): StorageWeakRef(tensor.untyped_storage()) for tensor in dense}


def _written_tensors(op: Any, args: Any, kwargs: Any) -> list[torch.Tensor]:
    is_in_place = op.name().partition(".")[0].endswith("_")
    return collect_tensors(args[:1] if is_in_place else [kwargs.get("out")], [])


def autograd_leaves(tensors: Any) -> Iterator[torch.Tensor]:
    """Yield the leaf tensors that get a gradient from `backward` on `tensors`."""
    nodes = [tensor.grad_fn for tensor in collect_tensors([tensors], [])]
    seen = {None}
    while nodes:
        if (node := nodes.pop()) not in seen:
            seen.add(node)
            nodes += [following for following, _ in node.next_functions]
            if isinstance(leaf := getattr(node, "variable", None), torch.Tensor):
                yield leaf
