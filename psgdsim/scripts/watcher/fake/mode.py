"""Run a script on fake tensors, as one rank of any number.

A tensor is fake if it is large, needs a gradient, or is computed from a fake one. All others have their values, so
samplers, masks, schedules and counters work as usual.
"""

from __future__ import annotations

import math
from functools import cache
from typing import Any, Final, Literal

import torch

from psgdsim.scripts.watcher.costs import tensors_in
from psgdsim.scripts.watcher.dispatch import Mode
from psgdsim.scripts.watcher.fake.files import Checkpoints
from psgdsim.scripts.watcher.fake.group import Calls, replace_back_ends
from psgdsim.scripts.watcher.fake.memory import Memory
from psgdsim.scripts.watcher.fake.reads import Reads, truth_of
from psgdsim.scripts.watcher.fake.shapes import NeedsValuesError, Result, results_of
from psgdsim.scripts.watcher.fake.tensors import Allocator, Layout, mark_of
from psgdsim.scripts.watcher.lines import current_place, is_called_by
from psgdsim.scripts.watcher.reporter import Refusal, Reporter

MAX_FLOATS: Final = 2**16
MAX_INTEGERS: Final = 2**24
"""A result with more elements is fake. Integers and booleans are indices, tokens and masks, which scripts do read."""

_COMPOSITE: Final = torch._C.DispatchKey.CompositeImplicitAutograd
_aten: Final = torch.ops.aten

_Kind = Literal["native", "composite", "call", "read", "in place", "new"]

_KINDS: Final[dict[str, _Kind]] = {
    "_unsafe_view": "native",
    "set_": "native",
    "is_same_size": "native",
    "is_set_to": "native",
    "is_pinned": "native",
    "_wrap_tensor_autograd": "native",
    "wait_tensor": "native",
    "resize_": "new",
    "resize_as_": "new",
    "_local_scalar_dense": "read",
    "equal": "read",
    "allclose": "read",
}
"""The operations whose schema does not tell their kind."""


def install(reporter: Reporter) -> None:
    """Prepare the process; the dispatch mode that watches must be entered afterwards."""
    replace_back_ends()
    Checkpoints(reporter)
    WithoutValues(Allocator(Memory(reporter)), reporter).install()


@cache
def _kind_of(op: Any) -> _Kind:
    if not isinstance(op, torch._ops.OpOverload):
        raise _refusal(f"{op.name()} cannot run on fake tensors; use plain operations")
    name = op.overloadpacket.__name__
    if name in _KINDS:
        return _KINDS[name]
    if op.namespace in ("prim", "profiler"):
        return "native"
    if op.namespace == "c10d":
        return "call"
    if op.namespace == "aten" and torch._C._dispatch_has_kernel_for_dispatch_key(op.name(), _COMPOSITE):
        return "composite"
    if op.is_view or torch.Tag.inplace_view in op.tags:
        return "native"
    is_in_place = name.endswith("_") and len(op._schema.returns) == 1 and op._schema.returns[0].alias_info is not None
    return "in place" if is_in_place or not op._schema.returns else "new"


@cache
def _written_by(op: Any) -> list[tuple[int, str]]:
    """Return the places and the names of the arguments that an operation writes."""
    writes = ((i, each) for i, each in enumerate(op._schema.arguments) if each.alias_info and each.alias_info.is_write)
    return [(i, each.name) for i, each in writes if each.name != "found_inf"]  # or GradScaler would skip every step


def _refusal(problem: str) -> Refusal:
    return Refusal(f"{current_place()}: {problem}, or script.values: true")


def _lacks_values(tensor: torch.Tensor) -> bool:
    return bool(mark_of(tensor) is not None or tensor.requires_grad or tensor.is_meta)


def _is_large(result: Any) -> bool:
    if isinstance(result, Result):
        limit = MAX_FLOATS if result.layout.dtype.is_floating_point else MAX_INTEGERS
        return math.prod(result.layout.shape) > limit
    return isinstance(result, list | tuple) and any(map(_is_large, result))


class WithoutValues(Mode):
    """Computes the operations on small tensors with values, and gives all others fake results."""

    def __init__(self, allocator: Allocator, reporter: Reporter) -> None:
        super().__init__()
        self._allocator = allocator
        self._reads = Reads(reporter)
        self._calls = Calls(allocator, reporter)

    def __torch_dispatch__(self, op: Any, types: tuple[type, ...], args: Any = (), kwargs: Any = None) -> Any:
        if types and self.has_wrappers(types):
            return NotImplemented
        kwargs = kwargs or {}
        kind = "native" if self.infers_shapes() else _kind_of(op)
        if kind == "native":
            return op(*args, **kwargs)
        if kind == "composite":  # under inference_mode, `reshape` and others come whole
            with self:
                return op._op_dk(_COMPOSITE, *args, **kwargs)
        inputs = tensors_in(kwargs.values(), tensors_in(args, []))
        has_values = not any(map(_lacks_values, inputs))
        if kind == "call":
            return self._calls.make(op, args, kwargs, has_values=has_values)
        if has_values and not (kind == "new" and _gives_large(op, args, kwargs)):
            return op(*args, **kwargs)
        return self._skip(kind, op, args, kwargs, inputs)

    def _skip(self, kind: _Kind, op: Any, args: Any, kwargs: Any, inputs: list[torch.Tensor]) -> Any:
        """Return the result of an operation without computing it."""
        if kind == "read":
            return self._reads.number(args[0]) if len(inputs) == 1 else self._reads.told(True)
        for place, name in _written_by(op):
            for tensor in tensors_in([args[place] if place < len(args) else kwargs.get(name)], []):
                self._allocator.forget_values(tensor)
        if kind == "new":
            returned = self._made(_results(op, args, kwargs), inputs)
        else:
            returned = args[0] if op._schema.returns else None
        if isinstance(returned, torch.Tensor) and returned.dtype is torch.bool and (mark := mark_of(returned)):
            mark.truth = truth_of(op, args, kwargs)
        return returned

    def _made(self, result: Any, inputs: list[torch.Tensor]) -> Any:
        """Return a value with a fake tensor in the place of each `Result`."""
        if not isinstance(result, Result):
            is_nested = isinstance(result, list | tuple)
            return type(result)([self._made(each, inputs) for each in result]) if is_nested else result
        layout = result.layout
        if result.source is None:
            return self._allocator.new(layout, result.nbytes)
        source = inputs[result.source]
        self._allocator.forget_values(source)
        if not result.is_source:
            return source.as_strided(layout.shape, layout.stride, source.storage_offset() + result.offset)
        return source if Layout.of(source) == layout else self._allocator.renew(source, layout, result.nbytes)


def _size_bound(value: Any) -> float:
    """Return the product of all sizes and numbers in an operation's arguments, which its results hardly exceed."""
    if isinstance(value, list | tuple):
        return math.prod(map(_size_bound, value))
    if isinstance(value, torch.Tensor):
        return max(1.0, float(value.numel()))
    return max(1.0, abs(float(value))) if isinstance(value, int | float) else 1.0


def _gives_large(op: Any, args: Any, kwargs: Any) -> bool:
    if _size_bound(args) <= MAX_FLOATS:  # computing is then faster than finding the shapes
        return False
    try:
        is_large = _is_large(results_of(op, args, kwargs))
    except Exception:  # the operation itself may work, and otherwise it has the better message
        return False
    return is_large and not is_called_by("torch.distributed.distributed_c10d")  # its buffers hold Python objects


def _results(op: Any, args: Any, kwargs: Any) -> Any:
    if op is _aten.index.Tensor:
        args = (args[0], [index for each in args[1] for index in _as_indices(each)])
    try:
        return results_of(op, args, kwargs)
    except NeedsValuesError:
        name = "a boolean mask" if op is _aten.index.Tensor else op.overloadpacket.__name__
        problem = f"{name} gives a result whose size depends on values that are not computed"
        raise _refusal(f"{problem}; use dense tensors of fixed shapes") from None


def _as_indices(index: torch.Tensor | None) -> tuple[torch.Tensor | None, ...]:
    """Replace a mask that has values by its indices, whose number gives the shape."""
    is_known_mask = index is not None and index.dtype is torch.bool and index.ndim and not _lacks_values(index)
    return index.nonzero(as_tuple=True) if index is not None and is_known_mask else (index,)
