"""The layouts of an operation's results. PyTorch's `FakeTensorMode` finds them, once for all calls that are alike."""

from __future__ import annotations

import logging
from functools import cache, lru_cache
from typing import Any, Final, NamedTuple

import torch
from torch._subclasses import fake_tensor
from torch.utils._pytree import tree_map_only

from psgdsim.scripts.watcher.costs import tensors_in
from psgdsim.scripts.watcher.fake.tensors import Layout

_NEED_VALUES: Final = (
    fake_tensor.DynamicOutputShapeException,
    fake_tensor.DataDependentOutputException,
    fake_tensor.UnsupportedOperatorException,
)


class NeedsValuesError(Exception):
    """The layout of a result cannot be found without values."""


class Result(NamedTuple):
    """A tensor that an operation returns.

    Attributes:
        layout: its layout.
        nbytes: the size of its storage.
        source: the index of the tensor among the arguments whose storage it has; None for a new storage.
        offset: where it begins, relative to that tensor [elements].
        is_source: whether it is that tensor itself.
    """

    layout: Layout
    nbytes: int
    source: int | None
    offset: int
    is_source: bool


def results_of(op: Any, args: Any, kwargs: dict[str, Any]) -> Any:
    """Return the value of a call, with a `Result` in the place of each tensor.

    Raises:
        NeedsValuesError: a shape depends on the values.
    """
    return _infer(op, _frozen(args), tuple(kwargs), _frozen(tuple(kwargs.values())), torch.get_default_dtype())


def _frozen(value: Any) -> tuple[Any, ...]:
    """Return a key for an argument; it has the type, because 1, 1.0 and True are equal."""
    if isinstance(value, torch.Tensor):
        if value.layout is not torch.strided:
            raise NeedsValuesError
        return Layout.of(value)
    if isinstance(value, list | tuple):
        return list, tuple(map(_frozen, value))
    return type(value), value


def _thawed(key: Any) -> Any:
    if isinstance(key, Layout):
        return torch.empty_strided(key.shape, key.stride, dtype=key.dtype, device="meta" if key.is_meta else "cpu")
    kind, value = key
    return [*map(_thawed, value)] if kind is list else value


@cache
def _mode() -> Any:
    logging.getLogger(fake_tensor.__name__).setLevel(logging.CRITICAL)  # it logs each error that it raises
    mode = fake_tensor.FakeTensorMode(allow_non_fake_inputs=True)
    mode.cache_enabled = False
    return mode


@lru_cache(maxsize=2**16)
def _infer(op: Any, frozen_args: Any, names: tuple[str, ...], frozen_values: Any, _default: torch.dtype) -> Any:
    with _mode():
        args, values = _thawed(frozen_args), _thawed(frozen_values)
        try:
            returned = op(*args, **dict(zip(names, values, strict=True)))
        except _NEED_VALUES:
            raise NeedsValuesError from None
    inputs = tensors_in([args, values], [])
    return tree_map_only(torch.Tensor, lambda tensor: _result(tensor, inputs), returned)


def _result(tensor: torch.Tensor, inputs: list[torch.Tensor]) -> Result:
    if tensor.layout is not torch.strided:
        raise NeedsValuesError
    storages = [torch._C._storage_id(each) for each in inputs]
    own = torch._C._storage_id(tensor)
    source = storages.index(own) if own in storages else None
    layout = Layout.of(tensor)._replace(is_meta=tensor.device.type == "meta")
    is_source = source is not None and tensor is inputs[source]
    return Result(layout, tensor.untyped_storage().nbytes(), source, tensor.storage_offset(), is_source)
