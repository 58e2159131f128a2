"""Detect in-place changes to tensors: before a run to find the state, and in each call to reject others."""

from __future__ import annotations

import contextlib
import copy
import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.models.pytorch.devices import torch_scope
from psgdsim.models.pytorch.tensors import Tensor, Tensors, torch

MAX_COPIED_NBYTES: Final = 2**30
"""Frozen parameters up to this size are copied, to detect changes made by a step [byte]."""

NUM_WATCHED: Final = 256
"""The entries of a tensor that each call compares; a write through `data` leaves no other trace."""

PROBE_SHIFT: Final = 0.01
"""Added to the trained parameters in a probe, because a moving average starts at the same values."""


def changed_in_training(module: Any, step: Callable[[], object]) -> list[str]:
    """Return the buffers and frozen parameters that a training step changes, and undo the changes."""
    frozen = {name: tensor for name, tensor in module.named_parameters() if not tensor.requires_grad}
    if sum(tensor.numel() * tensor.element_size() for tensor in frozen.values()) > MAX_COPIED_NBYTES:
        frozen = {}

    def watched() -> Tensors:
        return {name: tensor for name, tensor in (dict(module.named_buffers()) | frozen).items() if _is_dense(tensor)}

    changed = _changed_by(step, watched) if watched().keys() - frozen.keys() else []
    if frozen:
        trained = [tensor for tensor in module.parameters() if tensor.requires_grad]
        with torch_scope(0), swap_data(trained, lambda data: data + PROBE_SHIFT):
            changed += _changed_by(step, watched)
    return list(dict.fromkeys(changed))


def _changed_by(step: Callable[[], object], watched: Callable[[], Tensors]) -> list[str]:
    before = {name: tensor.data for name, tensor in watched().items()}
    for tensor in watched().values():
        tensor.data = tensor.data.clone()
    with torch.no_grad():
        step()
    # A module may replace a buffer; one that gets another shape is a cache.
    after = {
        name: tensor for name, tensor in watched().items() if name in before and tensor.shape == before[name].shape
    }
    changed = [name for name, tensor in after.items() if not _are_equal(tensor.data, before[name])]
    for name, tensor in after.items():
        tensor.data = before[name]
    return changed


@contextlib.contextmanager
def swap_data(tensors: Sequence[Tensor], transform: Callable[[Tensor], Tensor]) -> Iterator[None]:
    """Replace each tensor's data by `transform(data)` within a block."""
    originals = [tensor.data for tensor in tensors]
    try:
        for tensor in tensors:
            tensor.data = transform(tensor.data)
        yield
    finally:
        for tensor, data in zip(tensors, originals, strict=True):
            tensor.data = data


class MutationWatcher:
    """Detects changes to tensors from now on, at a cost independent of tensor size.

    Args:
        tensors: returns the current tensors by name.
        counts_writes: whether a write in place is a change even if the compared entries stay the same.
    """

    def __init__(self, tensors: Callable[[], Tensors], *, counts_writes: bool) -> None:
        self._tensors, self._counts_writes = tensors, counts_writes
        dense = {name: tensor for name, tensor in tensors().items() if _is_dense(tensor)}
        self._data = {name: tensor.data for name, tensor in dense.items()}
        self._versions = {name: _write_count(tensor) for name, tensor in dense.items()}
        self._entries = [tensor.reshape(-1)[:: tensor.numel() // NUM_WATCHED | 1] for tensor in self._data.values()]
        self._before = self._sampled_entries()

    def _sampled_entries(self) -> Tensor:
        return torch.cat(self._entries) if self._entries else torch.zeros(0)

    def first_changed(self) -> str | None:
        """Return the name of a tensor that has changed, if there is one."""
        now = self._tensors()
        after = self._sampled_entries()
        if not _are_equal(after, self._before):
            sizes = [len(tensor) for tensor in self._entries]
            pairs = zip(self._data, after.split(sizes), self._before.split(sizes), strict=True)
            return next(name for name, *pair in pairs if not _are_equal(*pair))
        return next((name for name in self._data if self._has_changed_elsewhere(name, now[name])), None)

    def _has_changed_elsewhere(self, name: str, tensor: Tensor) -> bool:
        data = self._data[name]
        if not _is_dense(tensor) or tensor.shape != data.shape:  # a cache
            return False
        if tensor.data_ptr() != data.data_ptr():
            return not _are_equal(tensor.data.to(data), data)
        is_whole = data.numel() < 2 * NUM_WATCHED and data.is_contiguous()
        return self._counts_writes and not is_whole and _write_count(tensor) != self._versions[name]


class PlainAttributes:
    """A copy of the numbers, texts and arrays that a module's layers have beside their parameters and buffers."""

    def __init__(self, module: Any) -> None:
        self._layers = {f"{path}.".lstrip("."): vars(layer) for path, layer in module.named_modules()}
        self._names = {prefix: set(attributes) for prefix, attributes in self._layers.items()}
        self._saved = {
            (prefix, name): copy.deepcopy(value)
            for prefix, attributes in self._layers.items()
            for name, value in attributes.items()
            if name not in _torch_attributes() and _is_plain(value)
        }

    def changed(self) -> list[str]:
        """Return the names of the attributes that have changed, or are new."""
        return [prefix + name for prefix, name in self._changes()]

    def restore(self) -> list[str]:
        """Undo all changes, and return what `changed` did before."""
        changed = self.changed()
        for prefix, name in self._changes():
            if (prefix, name) in self._saved:
                self._layers[prefix][name] = self._saved[prefix, name]
            else:
                del self._layers[prefix][name]
        return changed

    def _changes(self) -> list[tuple[str, str]]:
        layers = self._layers
        new = [
            (prefix, name) for prefix, names in self._names.items() for name in sorted(layers[prefix].keys() - names)
        ]
        return new + [key for key, value in self._saved.items() if not _is_same(layers[key[0]].get(key[1]), value)]


@functools.cache
def _torch_attributes() -> frozenset[str]:
    return frozenset(vars(torch.nn.Module()))


def _is_plain(value: Any) -> bool:
    if type(value) in (list, tuple, dict):
        return all(map(_is_plain, value.values() if isinstance(value, dict) else value))
    if isinstance(value, torch.Tensor):
        return _is_dense(value) and not value.requires_grad and not isinstance(value, torch.nn.Parameter)
    return value is None or isinstance(value, int | float | str | np.generic | np.ndarray)


def _is_same(now: Any, before: Any) -> bool:
    """Return whether a value still equals the copy of a plain one."""
    if type(now) is not type(before):
        return False
    if isinstance(before, dict):
        return now.keys() == before.keys() and all(_is_same(now[key], before[key]) for key in before)
    if isinstance(before, list | tuple):
        return len(now) == len(before) and all(map(_is_same, now, before))
    if isinstance(before, torch.Tensor):
        return now.shape == before.shape and _are_equal(now, before)
    return bool(np.array_equal(now, before, equal_nan=np.asarray(before).dtype.kind == "f"))


def _write_count(tensor: Tensor) -> int:
    return 0 if tensor.is_inference() else int(tensor._version)  # noqa: SLF001 (PyTorch's count of writes)


def _is_dense(tensor: Tensor) -> bool:
    return tensor is not None and tensor.layout == torch.strided and not (tensor.is_meta or tensor.is_quantized)


def _are_equal(a: Tensor, b: Tensor) -> bool:
    """Return whether two tensors of one shape are equal, also where both are NaN."""
    return bool(torch.equal(a, b) or ((a == b) | (a.isnan() & b.isnan())).all())
