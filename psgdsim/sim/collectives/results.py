"""The results of collectives, computed once for all members, bit-identical to sending the messages."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final, cast

import numpy as np

from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, Payload
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.collectives.base import CUT, chunk_offsets
from psgdsim.core.collectives.direct import STACK, UNSTACK
from psgdsim.core.fast_paths import CollectivePattern
from psgdsim.core.node import Kernel
from psgdsim.sim.values.rows import CollectiveKernel


def _sum_in_ring_order(vectors: Sequence[Array] | Array) -> Array:
    """Sum each element in ring order, as the messages would: the sum of chunk i starts at rank i."""
    if len(vectors[0]) >= 2**31:  # too long for jax's indices; such a model is simulated without values
        return sum(vectors[1:], vectors[0])
    stacked: Array = vectors
    if isinstance(vectors, list | tuple):
        stacked = jnp.stack(vectors)
    element = jnp.arange(stacked.shape[1])
    ends = np.array(chunk_offsets(len(element), len(vectors))[1:], np.int32)
    chunk = jnp.searchsorted(ends, element, side="right", method="scan_unrolled")

    def add(distance: Array, total: Array) -> Array:
        return stacked[(chunk + distance) % len(vectors), element] + total

    return jax.lax.fori_loop(1, len(vectors), add, stacked[chunk, element])


RING_SUM = Kernel("ring_sum", lazy_jit(_sum_in_ring_order), is_concurrent=True)
"""`(vectors of all ranks) -> vector`: the result of a ring all-reduce, bit for bit; the vectors may be stacked."""


def _sum_in_order(vectors: Any) -> Any:
    """Add in a loop, so that each sum is rounded; the compiler may keep more bits within one expression."""
    return jax.lax.scan(lambda total, vector: (total + vector, None), vectors[0], vectors[1:])[0]


def _swap_axes(stacks: Any) -> Any:
    return jax.tree.map(lambda leaf: jnp.swapaxes(leaf, 0, 1), stacks)


STACKED_KERNELS: Final = {
    CollectivePattern.RING_ALL_REDUCE: CollectiveKernel(RING_SUM.name, RING_SUM.function, is_concurrent=True),
    CollectivePattern.DIRECT_ALL_REDUCE: CollectiveKernel("direct_sum", lazy_jit(_sum_in_order), is_concurrent=True),
    CollectivePattern.SWAP_STACKED: CollectiveKernel("swap", lazy_jit(_swap_axes), is_concurrent=True, is_shared=False),
    CollectivePattern.GATHER_STACKED: CollectiveKernel("gather", lambda payloads: payloads, is_concurrent=True),
}
"""The kernels that take the stacked values of all members."""


async def collective_results(
    pattern: CollectivePattern, values: list[Payload], compute: Callable[..., Coroutine[Any, Any, Any]]
) -> Sequence[Any]:
    """Return each member's result of a ring or of an all-to-all, given each member's value."""
    num = len(values)
    match pattern:
        case CollectivePattern.RING_PASS:
            return values
        case CollectivePattern.RING_ALL_GATHER | CollectivePattern.ALL_GATHER:
            return [values] * num
        case CollectivePattern.RING_ALL_REDUCE:
            return [await compute(RING_SUM, values)] * num
        case CollectivePattern.RING_REDUCE_SCATTER:  # the sum of part j begins at member j + 1
            total = await compute(RING_SUM, [*values[1:], values[0]])
            return cast(Sequence[Any], await compute(CUT, total, num))
    kernel = STACKED_KERNELS[pattern]
    result = await compute(kernel, await compute(STACK, values))
    if kernel.is_shared:
        return [result] * num
    return cast(Sequence[Any], await compute(UNSTACK, result, num))
