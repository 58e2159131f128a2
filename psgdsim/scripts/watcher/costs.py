"""The work of PyTorch's operations: floating-point operations, and the memory that is read and written."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

import torch
from torch.utils.flop_counter import flop_registry

_ONLY_SHAPES: Final = frozenset({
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

Flops = Callable[..., int]


def tensors_in(values: Any, found: list[torch.Tensor]) -> list[torch.Tensor]:
    """Append the tensors in nested lists and tuples to a list, and return it."""
    for value in values:
        if isinstance(value, torch.Tensor):
            found.append(value)
        elif isinstance(value, list | tuple):
            tensors_in(value, found)
    return found


def nbytes_of(tensor: torch.Tensor) -> int:
    """Return the size of a tensor's elements, with their indices if it is sparse [byte]."""
    if tensor.layout is torch.sparse_coo:
        return nbytes_of(tensor._indices()) + nbytes_of(tensor._values())
    return int(tensor.numel() * tensor.element_size())


def is_free(op: Any) -> bool:
    """Return whether an operation leaves the elements of all tensors alone."""
    is_view = op.is_view or torch.Tag.inplace_view in op.tags
    return is_view or op.namespace in ("prim", "profiler") or op.overloadpacket.__name__ in _ONLY_SHAPES


def traffic_of(op: Any) -> Callable[[list[torch.Tensor], list[torch.Tensor]], int]:
    """Return the function from an operation's arguments and results to the memory that it moves [byte]."""
    name = op.overloadpacket.__name__
    if name in _LOOKUPS:
        return lambda _inputs, outputs: 2 * sum(map(nbytes_of, outputs))
    if name in _OVERWRITES:
        return lambda inputs, outputs: total(inputs, outputs) - max(map(nbytes_of, inputs), default=0)
    return total


def total(inputs: list[torch.Tensor], outputs: list[torch.Tensor]) -> int:
    """Return the size of all arguments and results [byte]."""
    return sum(map(nbytes_of, inputs)) + sum(map(nbytes_of, outputs))


def flops_of(op: Any) -> Flops | None:
    """Return the function that counts an operation's FLOPs, as those of `flop_registry` do; None if it has few."""
    return _ON_THE_CPU.get(op.overloadpacket.__name__) or flop_registry.get(op.overloadpacket)


def _attention(query: torch.Tensor, key: torch.Tensor, value: torch.Tensor, *_: Any, **__: Any) -> int:
    """Count both products in full, also with a causal mask, as PyTorch does on a GPU."""
    return int(2 * math.prod(query.shape[:-1]) * key.shape[-2] * (query.shape[-1] + value.shape[-1]))


def _attention_backward(_slope: torch.Tensor, *arguments: Any, **_: Any) -> int:
    """Count the scores once more, and four products for the gradients."""
    return 5 * _attention(*arguments) // 2


def _recurrent(inputs: torch.Tensor, of_input: torch.Tensor, of_state: torch.Tensor, *_: Any, **__: Any) -> int:
    return int(2 * math.prod(inputs.shape[:-1]) * (of_input.numel() + of_state.numel()))


_ON_THE_CPU: Final[dict[str, Flops]] = {
    "_scaled_dot_product_flash_attention_for_cpu": _attention,
    "_scaled_dot_product_flash_attention_for_cpu_backward": _attention_backward,
    "mkldnn_rnn_layer": _recurrent,
    "mkldnn_rnn_layer_backward": lambda *arguments, **_: 2 * _recurrent(*arguments),
}
"""The kernels that PyTorch's own counter does not know."""
