"""Count the work of executed operations."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import torch

from psgdsim.core.compute_times.speeds import ProductKind
from psgdsim.scripts.record import MAIN_STREAM, ProductWork
from psgdsim.scripts.watcher.placement import is_offloaded
from psgdsim.scripts.watcher.work import fusion
from psgdsim.scripts.watcher.work.costs import ExecutedOp, OpCost, total_nbytes
from psgdsim.scripts.watcher.work.number_types import number_type
from psgdsim.scripts.watcher.work.tally import WorkTally

ALIGNMENT: Final = 16
"""Tensor cores reach their speed only on matrices whose rows begin at multiples of this [byte]."""


class WorkMeter:
    """Adds the work of each operation to the open computation.

    Args:
        tally: returns the open computation.
        stream: returns the number of the current stream.

    Attributes:
        compiled: the regions of `torch.compile`.
        is_in_optimizer: whether a GPU would do the operations outside autograd in a few kernels, as in `torch.optim`.
        is_float16_replaced: whether autocast computes in bfloat16 where the script has asked for float16.
    """

    def __init__(self, tally: Callable[[], WorkTally], stream: Callable[[], int]) -> None:
        self.compiled = fusion.CompiledRegions()
        self.is_in_optimizer = False
        self.is_float16_replaced = False
        self._tally = tally
        self._stream = stream
        self._kernel: fusion.FusedKernel | None = None
        self._is_paused = False

    def count(self, cost: OpCost, executed: ExecutedOp) -> None:
        """Count an operation."""
        if self._is_paused:
            return
        read, written = cost.read_tensors(executed), cost.written_tensors(executed)
        flops = 0 if cost.flops is None else int(cost.flops(*executed.args, **executed.kwargs, out_val=executed.result))
        is_on_host = bool(written) and is_offloaded(written[0])
        if cost.is_copy and read and is_offloaded(read[0]) != is_on_host:
            self._count_transfer(total_nbytes(written))
        elif is_on_host:
            self._tally().host_flops += flops
            self._tally().host_nbytes += total_nbytes(read + written)
        elif flops:
            self.count_product(cost.kind, flops, read, written)
        elif self.compiled.is_inside:
            self._count_fused(read, written, is_in_place=bool(cost.written))
        else:
            self._count_eager(cost, read + written)

    def count_product(
        self, kind: ProductKind, flops: int, read: list[torch.Tensor], written: list[torch.Tensor]
    ) -> None:
        """Count a kernel that multiplies matrices."""
        tally = self._tally()
        self._kernel = None
        precision = number_type(min(read[:3], key=torch.Tensor.element_size), kind)
        if precision == "bfloat16" and self.is_float16_replaced:
            precision = "float16"
        nbytes = total_nbytes(read + written)
        if precision not in ("float32", "float64") and not self.compiled.is_inside:  # a compiler pads and transposes
            if kind == "matmul" and not all(map(_is_aligned, read + written)):
                kind = "unaligned matmul"
            if kind == "convolution" and not any(map(_is_channels_last, read)):
                tally.other_nbytes += 2 * nbytes  # cuDNN transposes the arguments and results for tensor cores
        tally.add_product(ProductWork(kind, precision, flops, nbytes))
        tally.other_nbytes += fusion.materialize(read)
        tally.launches += 1

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Count nothing in a block that stands in for a GPU's kernel."""
        was_paused, self._is_paused = self._is_paused, True
        try:
            yield
        finally:
            self._is_paused = was_paused

    def _count_eager(self, cost: OpCost, tensors: list[torch.Tensor]) -> None:
        tally, nbytes = self._tally(), total_nbytes(tensors)
        self._kernel = None
        tally.other_nbytes += nbytes
        tally.launches += not self.is_in_optimizer or torch.is_grad_enabled()
        if not cost.is_regular(tensors):
            tally.irregular_nbytes += nbytes
            tally.irregular_elements += sum(tensor.numel() for tensor in tensors if tensor.layout is torch.strided)

    def _count_transfer(self, nbytes: int) -> None:
        tally = self._tally()
        tally.launches += 1
        if self._stream() == MAIN_STREAM:
            tally.copied_nbytes += nbytes
        else:
            tally.overlapped_nbytes += nbytes

    def _count_fused(self, read: list[torch.Tensor], written: list[torch.Tensor], *, is_in_place: bool) -> None:
        tally = self._tally()
        if self._kernel is None:
            self._kernel = fusion.FusedKernel()
            tally.launches += 1
        tally.other_nbytes += self._kernel.add(read, written, is_in_place=is_in_place)


def _is_aligned(tensor: torch.Tensor) -> bool:
    if tensor.ndim < 2 or tensor.layout is not torch.strided:
        return True
    return bool(max(tensor.stride()[-2:]) * tensor.element_size() % ALIGNMENT == 0)


def _is_channels_last(tensor: torch.Tensor) -> bool:
    return bool(tensor.ndim > 3 and tensor.stride(1) == 1 and not tensor.is_contiguous())
