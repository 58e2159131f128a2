"""The work of PyTorch's operations: floating-point operations, and the memory that is read and written."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import torch
from torch.utils.flop_counter import flop_registry

from psgdsim.core.compute_times.speeds import ProductKind
from psgdsim.scripts.watcher.tensors import collect_tensors, tensor_nbytes, tensors_in_arguments, written_arguments

_METADATA_OPS: Final = frozenset({
    "empty", "empty_like", "empty_strided", "new_empty", "new_empty_strided", "_unsafe_view", "resize_", "set_",
    "_local_scalar_dense", "is_same_size", "record_stream", "lift_fresh", "resize_storage_bytes_",
})  # fmt: skip
"""Operations besides views that touch no memory, or only one number."""

_LOOKUPS: Final = frozenset({"embedding", "index", "index_select", "gather", "take", "_embedding_bag"})
"""Operations that read only as much as they write."""

_OVERWRITES: Final = frozenset({
    "copy_", "_foreach_copy_", "fill_", "zero_", "_foreach_zero_", "zeros_like", "ones_like", "full_like", "new_zeros",
    "new_ones", "new_full", "nll_loss_forward",
})  # fmt: skip
"""Operations that read next to nothing of their first argument."""

_TWO_PASSES: Final = frozenset({
    "native_batch_norm", "native_batch_norm_backward", "native_group_norm", "native_group_norm_backward",
    "native_layer_norm_backward",
})  # fmt: skip
"""Operations that read their arguments twice: once for sums over the batch, and once for the result."""

_UNTAGGED_POINTWISE: Final = frozenset({"_to_copy", "zeros", "ones", "full", "threshold_backward", "silu_backward"})

_COPIES: Final = frozenset({"_to_copy", "copy_", "_foreach_copy_"})

FlopFormula = Callable[..., int]


class ExecutedOp(NamedTuple):
    """The arguments of an operation, the tensors among the positional ones, and the result."""

    args: Any
    kwargs: dict[str, Any]
    inputs: list[torch.Tensor]
    result: Any


class OpCost(NamedTuple):
    """How the work of an operation follows from its arguments.

    Attributes:
        name: the name without namespace and overload.
        flops: counts the FLOPs, as in `flop_registry`; None if they are few.
        written: the places and names of the arguments that are written.
        is_pointwise: whether each element of the result depends on one element of each argument.
    """

    name: str
    flops: FlopFormula | None
    written: list[tuple[int, str]]
    is_pointwise: bool = False

    @property
    def is_copy(self) -> bool:
        """Whether the operation can move a tensor between the host and the GPU."""
        return self.name in _COPIES

    @property
    def kind(self) -> ProductKind:
        """The kind of product, if the operation has `flops`."""
        if "attention" in self.name:
            return "attention"
        return "convolution" if "conv" in self.name else "matmul"

    def is_regular(self, tensors: list[torch.Tensor]) -> bool:
        """Return whether a GPU streams through the tensors in vectors, without computing an index per element."""
        if self.name.startswith(("_foreach", "_fused")):
            return True
        layouts = {
            (tensor.shape, tensor.stride(), tensor.dtype)
            for tensor in tensors
            if tensor.ndim and tensor.layout is torch.strided
        }
        return self.is_pointwise and len(layouts) <= 1

    def read_tensors(self, executed: ExecutedOp) -> list[torch.Tensor]:
        """Return tensors of the sizes that the operation reads, once for each pass."""
        if self.name in _LOOKUPS:
            return collect_tensors([executed.result], [])
        if self.name in _OVERWRITES:
            return collect_tensors(executed.args[1:], [])
        if self.name == "nll_loss_backward":
            return []
        return 2 * executed.inputs if self.name in _TWO_PASSES else executed.inputs

    def written_tensors(self, executed: ExecutedOp) -> list[torch.Tensor]:
        """Return the results, and the arguments that the operation has changed."""
        if self.written:
            return tensors_in_arguments(self.written, executed.args, executed.kwargs)
        return collect_tensors([executed.result], [])


def total_nbytes(tensors: list[torch.Tensor]) -> int:
    """Return the size of all tensors [byte]."""
    return sum(map(tensor_nbytes, tensors))


def is_free(op: Any) -> bool:
    """Return whether an operation leaves the elements of all tensors alone."""
    is_view = op.is_view or torch.Tag.inplace_view in op.tags
    return is_view or op.namespace in ("prim", "profiler") or op.overloadpacket.__name__ in _METADATA_OPS


def op_cost(op: Any) -> OpCost:
    """Return the cost of an operation that is not free."""
    name = op.overloadpacket.__name__
    flops = _OWN_FLOP_FORMULAS.get(name) or flop_registry.get(op.overloadpacket)
    is_pointwise = torch.Tag.pointwise in op.tags or name in _OVERWRITES or name in _UNTAGGED_POINTWISE
    return OpCost(name, flops, written_arguments(op), is_pointwise)


def higher_order_cost(op: Any) -> OpCost:
    """Return the cost of an operation without a schema, such as `flex_attention`."""
    return OpCost(op.name(), flop_registry.get(op), [])


def attention_flops(query: torch.Tensor, key: torch.Tensor, value: torch.Tensor, visible_share: float) -> int:
    """Return the FLOPs of attention's two products, if a share of the pairs of queries and keys is computed."""
    pairs = math.prod(query.shape[:-1]) * key.shape[-2] * visible_share
    return round(float(2 * pairs * (query.shape[-1] + value.shape[-1])))


def attention_backward_flops(forward_flops: int) -> int:
    """Count the scores once more, and four products for the gradients."""
    return 5 * forward_flops // 2


def causal_share(query: torch.Tensor, key: torch.Tensor) -> float:
    """Return the share of pairs in which the key's position is not after the query's."""
    num_queries, num_keys = query.shape[-2], key.shape[-2]
    side = min(num_queries, num_keys)
    return float((side * (side + 1) / 2 + (num_queries - side) * num_keys) / max(1, num_queries * num_keys))


def _flash_flops(query: Any, key: Any, value: Any, *settings: Any, **options: Any) -> int:
    """The settings begin with the dropout, and whether the attention is causal."""
    is_causal = settings[1] if len(settings) > 1 else options.get("is_causal")
    return attention_flops(query, key, value, causal_share(query, key) if is_causal else 1.0)


def _flash_backward_flops(_grad: Any, query: Any, key: Any, value: Any, *others: Any, **_: Any) -> int:
    is_causal = next(other for other in others if isinstance(other, bool))
    return attention_backward_flops(_flash_flops(query, key, value, is_causal=is_causal))


def _matmul_flops(*args: Any, **_: Any) -> int:
    """Count the product of the last two matrices; PyTorch's formulas reject an argument `out_dtype`."""
    left, right = collect_tensors(args, [])[-2:]
    return int(2 * left.numel() * right.shape[-1])


def _grouped_matmul_flops(left: torch.Tensor, right: torch.Tensor, *_: Any, **__: Any) -> int:
    """Count a product whose one side is split among groups, such as experts."""
    rows = left.shape[-2:] if right.ndim == 2 else left.shape
    return int(2 * math.prod(rows) * right.shape[-1])


def _rnn_flops(inputs: torch.Tensor, weight_ih: torch.Tensor, weight_hh: torch.Tensor, *_: Any, **__: Any) -> int:
    return int(2 * math.prod(inputs.shape[:-1]) * (weight_ih.numel() + weight_hh.numel()))


def _convolution_backward_flops(grad: Any, inputs: Any, weight: Any, *others: Any, **_: Any) -> int:
    """Count the forward pass for each gradient; PyTorch's formula for the weight's gradient ignores groups."""
    is_transposed, wanted = others[4], others[-1]
    positions = inputs if is_transposed else grad
    return int(2 * positions.numel() // positions.shape[1] * weight.numel() * sum(wanted[:2]))


_OWN_FLOP_FORMULAS: Final[dict[str, FlopFormula]] = {
    "_scaled_dot_product_flash_attention": _flash_flops,
    "_scaled_dot_product_flash_attention_backward": _flash_backward_flops,
    "_scaled_dot_product_flash_attention_for_cpu": _flash_flops,
    "_scaled_dot_product_flash_attention_for_cpu_backward": _flash_backward_flops,
    **dict.fromkeys(["mm", "bmm", "addmm", "addmm_", "baddbmm", "baddbmm_"], _matmul_flops),
    "_grouped_mm": _grouped_matmul_flops,
    "convolution_backward": _convolution_backward_flops,
    "mkldnn_rnn_layer": _rnn_flops,
    "mkldnn_rnn_layer_backward": lambda *arguments, **_: 2 * _rnn_flops(*arguments),
}
"""The kernels that PyTorch's own counter does not know, or miscounts."""
