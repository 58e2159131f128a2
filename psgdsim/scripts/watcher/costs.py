"""The work of PyTorch's operations: floating-point operations, and the memory that is read and written."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

import torch
from torch.utils.flop_counter import flop_registry

_METADATA_OPS: Final = frozenset({
    "empty", "empty_like", "empty_strided", "new_empty", "new_empty_strided", "_unsafe_view", "resize_", "set_",
    "_local_scalar_dense", "is_same_size", "record_stream", "lift_fresh", "resize_storage_bytes_",
})  # fmt: skip
"""Operations besides views that touch no memory, or only one number."""

_LOOKUPS: Final = frozenset({"embedding", "index", "index_select", "gather", "take", "_embedding_bag"})
"""Operations that read only as much as they write."""

_OVERWRITES: Final = frozenset({
    "copy_", "fill_", "zero_", "zeros_like", "ones_like", "full_like", "new_zeros", "new_ones", "new_full",
    "nll_loss_forward", "nll_loss_backward",
})  # fmt: skip
"""Operations that read next to nothing of their largest argument."""

FlopFormula = Callable[..., int]


def collect_tensors(values: Any, tensors: list[torch.Tensor]) -> list[torch.Tensor]:
    """Append the tensors in nested lists and tuples to `tensors`, and return that list."""
    for value in values:
        if isinstance(value, torch.Tensor):
            tensors.append(value)
        elif isinstance(value, list | tuple):
            collect_tensors(value, tensors)
    return tensors


def tensor_nbytes(tensor: torch.Tensor) -> int:
    """Return the size of a tensor's elements, including the indices of a sparse tensor [byte]."""
    if tensor.layout is torch.sparse_coo:
        return tensor_nbytes(tensor._indices()) + tensor_nbytes(tensor._values())
    return int(tensor.numel() * tensor.element_size())


def is_free(op: Any) -> bool:
    """Return whether an operation leaves the elements of all tensors alone."""
    is_view = op.is_view or torch.Tag.inplace_view in op.tags
    return is_view or op.namespace in ("prim", "profiler") or op.overloadpacket.__name__ in _METADATA_OPS


def traffic_formula(op: Any) -> Callable[[list[torch.Tensor], list[torch.Tensor]], int]:
    """Return the function that computes memory traffic from an operation's arguments and results [byte]."""
    name = op.overloadpacket.__name__
    if name in _LOOKUPS:
        return lambda _inputs, outputs: 2 * sum(map(tensor_nbytes, outputs))
    if name in _OVERWRITES:
        return lambda inputs, outputs: total_traffic(inputs, outputs) - max(map(tensor_nbytes, inputs), default=0)
    return total_traffic


def total_traffic(inputs: list[torch.Tensor], outputs: list[torch.Tensor]) -> int:
    """Return the size of all arguments and results [byte]."""
    return sum(map(tensor_nbytes, inputs)) + sum(map(tensor_nbytes, outputs))


def flop_formula(op: Any) -> FlopFormula | None:
    """Return the function that counts an operation's FLOPs, as in `flop_registry`; None if FLOPs are few."""
    return _CPU_FLOP_FORMULAS.get(op.overloadpacket.__name__) or flop_registry.get(op.overloadpacket)


def _attention_flops(query: torch.Tensor, key: torch.Tensor, value: torch.Tensor, *_: Any, **__: Any) -> int:
    """Count both products in full, also with a causal mask, as PyTorch does on a GPU."""
    return int(2 * math.prod(query.shape[:-1]) * key.shape[-2] * (query.shape[-1] + value.shape[-1]))


def _attention_backward_flops(_grad_out: torch.Tensor, *arguments: Any, **_: Any) -> int:
    """Count the scores once more, and four products for the gradients."""
    return 5 * _attention_flops(*arguments) // 2


def _rnn_flops(inputs: torch.Tensor, weight_ih: torch.Tensor, weight_hh: torch.Tensor, *_: Any, **__: Any) -> int:
    return int(2 * math.prod(inputs.shape[:-1]) * (weight_ih.numel() + weight_hh.numel()))


_CPU_FLOP_FORMULAS: Final[dict[str, FlopFormula]] = {
    "_scaled_dot_product_flash_attention_for_cpu": _attention_flops,
    "_scaled_dot_product_flash_attention_for_cpu_backward": _attention_backward_flops,
    "mkldnn_rnn_layer": _rnn_flops,
    "mkldnn_rnn_layer_backward": lambda *arguments, **_: 2 * _rnn_flops(*arguments),
}
"""The kernels that PyTorch's own counter does not know."""
