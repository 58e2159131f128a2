"""The plugin with a strategy that tries every collective on arrays of jax's device, and checks each result."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import ProgramError
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Array, Payload
from psgdsim.core import collectives
from psgdsim.core.collectives.base import chunk_offsets
from psgdsim.core.collectives.direct import gather_stacked, swap_stacked
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy

LENGTHS: Final = (1, 7, 4099)
"""Odd, so that the ranks' parts are unequal or empty, and begin at addresses that are not aligned."""


class _CollectiveCase(NamedTuple):
    """A collective, with one rank's contribution and expected result."""

    collective: Callable[..., Awaitable[Any]]
    contribution: Payload
    expected: Payload


@register_strategy("every_collective")
def every_collective() -> Strategy:
    """Try every collective in each step, and leave the model as it is."""

    async def worker(node: Node, task: Task) -> None:
        state = await node.compute(task.init, 0, None)
        for step in task.steps():
            for length in LENGTHS:
                for case in _build_cases(node.rank, node.world_size, length):
                    await _check_case(node, case, length)
            if not await node.checkpoint(step, [state.params]):
                return

    return Strategy(worker)


def _build_cases(rank: int, world_size: int, length: int) -> list[_CollectiveCase]:
    """Return a rank's test cases; the values are small integers, whose sums are exact in any order."""
    matrices = np.arange(world_size * world_size * length, dtype=np.float32).reshape(world_size, world_size, length)
    vectors = matrices[:, -1]
    local, total = vectors[rank], vectors.sum(axis=0)
    start, stop = chunk_offsets(length, world_size)[rank : rank + 2]
    payloads = [_unaligned_payload(vector) for vector in vectors]
    return [
        *(_CollectiveCase(all_reduce, local, total) for all_reduce in _all_reduces(world_size)),
        _CollectiveCase(collectives.ring_reduce_scatter, local, total[start:stop]),
        _CollectiveCase(collectives.halving_reduce_scatter, local, total[start:stop]),
        _CollectiveCase(collectives.reduce, local, total if rank == 0 else None),
        _CollectiveCase(collectives.ring_all_gather, payloads[rank], payloads),
        _CollectiveCase(collectives.all_gather, payloads[rank], payloads),
        _CollectiveCase(collectives.broadcast, payloads[rank], payloads[0]),
        _CollectiveCase(collectives.scatter_broadcast, local, vectors[0]),
        _CollectiveCase(gather_stacked, payloads[rank], _unaligned_payload(vectors)),
        _CollectiveCase(swap_stacked, _unaligned_payload(matrices[rank]), _unaligned_payload(matrices[:, rank])),
    ]


def _all_reduces(world_size: int) -> list[Callable[..., Awaitable[Any]]]:
    return [
        collectives.ring_all_reduce,
        collectives.direct_all_reduce,
        collectives.tree_all_reduce,
        collectives.pipelined_tree_all_reduce,
        collectives.recursive_doubling_all_reduce,
        collectives.halving_doubling_all_reduce,
        partial(collectives.hierarchical_all_reduce, group_size=world_size),
        partial(collectives.leader_all_reduce, group_size=world_size),
    ]


def _unaligned_payload(values: Array) -> Payload:
    """Return floats after an odd number of bytes, as a codec might."""
    return (values % 100).astype(np.uint8), values


def _copy_to_device(payload: Payload) -> Payload:
    return jax.tree.map(jnp.array, payload)


def _are_equal(result: Payload, expected: Payload) -> bool:
    """Compare on the device, because only a kernel detects an unreadable buffer."""
    return bool(jax.tree.all(jax.tree.map(jnp.array_equal, result, expected)))


async def _check_case(node: Node, case: _CollectiveCase, length: int) -> None:
    name = getattr(case.collective, "func", case.collective).__name__
    contribution = await node.compute(Kernel("to device", _copy_to_device), case.contribution)
    result = await case.collective(node, contribution, tag=name)
    if not await node.compute(Kernel(f"check {name}", _are_equal), result, case.expected):
        raise ProgramError(f"{name} gives a wrong result for a length of {length}")
