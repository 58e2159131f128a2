"""The type of number in which a GPU would compute a product."""

from __future__ import annotations

from typing import Final

import torch

from psgdsim.core.compute_times.speeds import ProductKind
from psgdsim.scripts.record import NumberType

_BY_ITEMSIZE: Final[dict[int, NumberType]] = {1: "float8", 2: "float16", 4: "float32", 8: "float64"}


def number_type(tensor: torch.Tensor, kind: ProductKind) -> NumberType:
    """Return the type of a product of tensors like the given one; integers count as floats of their size."""
    if tensor.dtype is torch.bfloat16:
        return "bfloat16"
    if tensor.dtype is torch.float32 and _allows_tf32(kind):
        return "tf32"
    return _BY_ITEMSIZE.get(tensor.element_size(), "float64")


def _allows_tf32(kind: ProductKind) -> bool:
    if kind == "attention":
        return False
    is_convolution = kind == "convolution"
    if hasattr(torch._C, "_get_fp32_precision_getter"):  # the older flags then fail if a script has set the newer ones
        return bool(torch._C._get_fp32_precision_getter("cuda", "conv" if is_convolution else "matmul") == "tf32")
    return bool((torch.backends.cudnn if is_convolution else torch.backends.cuda.matmul).allow_tf32)
